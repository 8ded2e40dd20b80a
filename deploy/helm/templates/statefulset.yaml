{{- if lt (int .Values.nodes) (int .Values.bootstrapNodes) }}
{{- fail "nodes must be at least bootstrapNodes. For a new cluster of one node, set both to 1" }}
{{- end }}
{{- /* A label of each pod has the name and a hash. */}}
{{- if gt (len .Release.Name) 52 }}
{{- fail "Kubernetes creates no pods for a StatefulSet whose name has more than 52 characters. Choose a shorter name for the release" }}
{{- end }}
{{- include "quorate.checkUpgrade" . }}
{{- include "quorate.checkGrowth" . }}
{{- /* Without this, the cluster autoscaler never removes a machine with such a pod. */}}
{{- $annotations := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "tmp" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    quorate/nodes: {{ int .Values.nodes | quote }}
    quorate/upgrade-unready: {{ eq (toString .Values.upgradeUnready) "true" | quote }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ include "quorate.replicas" . }}
  # Pod 1 runs node 1.
  ordinals:
    start: {{ include "quorate.firstPod" . }}
  # No node is ready without a quorum. OrderedReady would wait for that before it starts the missing pods.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" . | nindent 8 }}
      annotations: {{- .Values.podAnnotations | default dict | mergeOverwrite $annotations | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      # 5 s until clients go elsewhere, and up to 25 s for running commands.
      terminationGracePeriodSeconds: 40
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # Otherwise a tainted machine counts as one with no pod, and no other machine may take a second.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "quorate.labels" . | nindent 14 }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "quorate.labels" . | nindent 14 }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          args: ["server"]
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: QUORATE_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # Kubernetes 1.35 copies this label from the machine to the pod. Before that, it is empty, and the node has no zone.
            - name: QUORATE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- include "quorate.variables" . | trim | nindent 12 }}
          ports:
            - name: client
              containerPort: 7001
            - name: peer
              containerPort: 7101
            - name: admin
              containerPort: 7201
          # Holds back the liveness probe, and never gives up: loading data and waiting for peers take any time, a joining node opens no
          # port until it is admitted, and a restart would only begin again.
          startupProbe:
            exec:
              command: ["quorate", "health", "started"]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2147483647
          # Only a process that hangs is restarted: a new one wouldn't find missing nodes either. Unlike httpGet, `quorate health` follows
          # the settings for TLS.
          livenessProbe:
            exec:
              command: ["quorate", "health", "live"]
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A rolling update goes on as soon as this passes.
          readinessProbe:
            exec:
              command: ["quorate", "health", "caught-up"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            - name: secrets
              mountPath: /run/secrets/quorate
            - name: tmp
              mountPath: /tmp
      volumes:
        {{- include "quorate.secrets" . | nindent 8 }}
        {{- include "quorate.temporaryVolume" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
