apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: billing
spec:
  serviceName: billing
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: billing}
  template:
    metadata:
      labels: {app: billing}
    spec:
      terminationGracePeriodSeconds: 60 # DrainTimeout, plus 21 s if Kafka is down
      containers:
        - name: worker
          image: billing-worker # your image of main.go
          # No -fast-reclaim: after a forced deletion, the old pod can still run beside the new one.
          args: ["-brokers", "kafka:9092", "-keep-partitions"] # the next pod has the same name
          ports:
            - {name: http, containerPort: 8080}
          startupProbe: # the probes respond once the worker has joined its group
            httpGet: {path: /live, port: http}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /live, port: http}
          readinessProbe:
            httpGet: {path: /ready, port: http}
