apiVersion: apps/v1
kind: Deployment
metadata:
  name: billing
spec:
  replicas: 3
  selector:
    matchLabels: {app: billing}
  template:
    metadata:
      labels: {app: billing}
    spec:
      # The client ID is the host name, and -fast-reclaim needs it to belong to this pod alone.
      # So set neither hostname nor hostNetwork here.
      terminationGracePeriodSeconds: 60 # DrainTimeout, plus 21 s if Kafka is down
      securityContext: # this and the container's meet the "restricted" Pod Security level
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: billing-worker:dev # your image of main.go; see "Building an image" in docs/deployment.md
          # No -keep-partitions: the next pod has another name.
          args: ["-brokers", "kafka:9092", "-fast-reclaim"] # a crashed container restarts in this pod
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
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true # if your handler writes files, mount an emptyDir for them
