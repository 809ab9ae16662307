# A service in any language, with "marshal forward" beside it in each pod. See docs/forward.md.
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
      containers:
        - name: service
          image: billing-service # your image; it listens on localhost:8080
        - name: forward
          image: marshal # your image of docker/Dockerfile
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
            runAsNonRoot: true
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
