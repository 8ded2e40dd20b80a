# An application with Quorate's proxy beside it. Replace both images, and the addresses if the Helm release has another name or namespace.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 2
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      # The proxy is stopped after the application, and may then take 25 s.
      terminationGracePeriodSeconds: 60
      # With `restartPolicy: Always`, this is a sidecar: it starts before the application, and stops after it.
      initContainers:
        - name: quorate-proxy
          image: registry.example.com/quorate:0.5.0
          restartPolicy: Always
          args:
            - proxy
            - --addr=quorate-1.quorate-nodes:7001,quorate-2.quorate-nodes:7001,quorate-3.quorate-nodes:7001
            - --listen=6379
            - --metrics=0.0.0.0:9121
            - --max-buffers=128mb
          ports:
            - {name: proxy-metrics, containerPort: 9121}
          # No readiness probe: it would take all pods of the application out of service while the cluster is down.
          startupProbe:
            httpGet: {path: /health/live, port: 9121}
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /health/live, port: 9121}
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 100m, memory: 32Mi}
            limits: {memory: 512Mi}
          securityContext:
            runAsNonRoot: true
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      containers:
        - name: shop
          image: registry.example.com/shop:1
          env:
            - {name: REDIS_URL, value: "redis://127.0.0.1:6379/0"}
