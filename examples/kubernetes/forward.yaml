# A service in any language, with "marshal forward" beside it in each pod. See docs/forward.md.
# It needs Kubernetes 1.29 or later, because the service is a native sidecar.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: billing
spec:
  replicas: 3 # more than the number of partitions would be idle; see "Scaling" in docs/forward-monitoring.md
  selector:
    matchLabels: {app: billing}
  template:
    metadata:
      labels: {app: billing}
      annotations: # for a Prometheus that reads them; a PodMonitor selects the port "probes" instead
        prometheus.io/scrape: "true"
        prometheus.io/port: "8081"
    spec:
      terminationGracePeriodSeconds: 60 # -request-timeout plus 5 s, plus 21 s if Kafka is down
      securityContext: # this and the containers' meet the "restricted" Pod Security level
        runAsNonRoot: true
        runAsUser: 65532 # if your image needs its own user, set that number for its container below
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: service
          image: billing-service:dev # your image; it listens on localhost:8080
          restartPolicy: Always # a sidecar: it starts before the forwarder, and stops after it
          # This probe runs in the container, because tcpSocket and httpGet connect to the pod's address and
          # cannot reach localhost. It needs nc, as on Alpine, or bash, as on Debian. If your image has neither,
          # listen on all addresses, and replace exec with "tcpSocket: {port: 8080}".
          startupProbe:
            exec:
              command: ["sh", "-c", "nc -z 127.0.0.1 8080 || bash -c ': </dev/tcp/localhost/8080'"]
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150 # the service has 5 minutes to open its port
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      containers:
        - name: forward
          image: marshal:dev # your image of docker/Dockerfile
          args: ["forward", "-group", "billing", "-topic", "orders", "-dead-letter-topic", "orders.dlq", "-listen", ":8081"]
          env: # any flag can also be a variable
            - {name: MARSHAL_BROKERS, value: "kafka:9092"}
            - {name: MARSHAL_URL, value: "http://localhost:8080/orders"}
          ports:
            - {name: probes, containerPort: 8081} # /live, /ready and /metrics
          startupProbe: # it succeeds once the forwarder has joined its group
            httpGet: {path: /live, port: probes}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /live, port: probes}
          readinessProbe: # remove it if the pod also serves other clients, or a Kafka outage cuts those off
            httpGet: {path: /ready, port: probes}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true # the forwarder writes no files
