version: 2
updates:
  # The other modules build with the root's requirements, so one pull request updates them all.
  - package-ecosystem: gomod
    directories: [/, /bench, /contrib/*, /dev, /examples/avro, /examples/postgres, /tools]
    schedule: {interval: weekly}
    allow:
      - dependency-type: all # what the root requires directly is indirect in the other modules
    ignore:
      - dependency-name: github.com/kafka-marshal/marshal # the contrib modules' pins change with a release
    groups:
      go: {patterns: ["*"]}
  - package-ecosystem: pip
    directory: /tools
    schedule: {interval: monthly}
    groups:
      python: {patterns: ["*"]}
  # The manual names the versions of Kafka and of the benchmarks' peers. Correct it with such an update.
  - package-ecosystem: maven
    directories: [/bench/parallelconsumer, /testutil/realkafka]
    schedule: {interval: monthly}
    groups:
      java: {patterns: ["*"]}
  # A test requires the image's version of Go to be that of go.mod. Raise both, and the one in the workflows.
  - package-ecosystem: docker
    directory: /docker
    schedule: {interval: monthly}
  # A test requires this version of Kafka to be that of testutil/realkafka/pom.xml. Raise both.
  - package-ecosystem: docker-compose
    directory: /docker
    schedule: {interval: monthly}
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    groups:
      actions: {patterns: ["*"]}
