{{- $job := dict "root" . "command" "recover" }}
{{- $request := include "quorate.request" $job | fromJson }}
{{- range $request.survivors }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.jobPrefix" $job }}-{{ $.Release.Revision }}-{{ . }}
  labels: {{- include "quorate.jobLabels" $job | nindent 4 }}
  annotations:
    # Helm creates the StatefulSet again only if all of these Jobs succeed. `helm rollback` doesn't run this hook.
    helm.sh/hook: pre-upgrade
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 3600
  # Until its pod is deleted, the node's claim can't be.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{- include "quorate.jobLabels" $job | nindent 8 }}
      annotations: {{- ($.Values.backup).podAnnotations | default dict | toYaml | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "quorate.pod" $ | nindent 6 }}
      containers:
        - name: recover
          {{- include "quorate.container" $ | nindent 10 }}
          args: ["recover", "--lost={{ join "," $request.lost }}"]
          env:
            - name: POD
              value: {{ $.Release.Name }}-{{ . }}
            - name: QUORATE_NODE
              value: {{ quote . }}
            {{- include "quorate.variables" $ | trim | nindent 12 }}
          resources: {{- toYaml $.Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            - name: secrets
              mountPath: /run/secrets/quorate
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ $.Release.Name }}-{{ . }}
        {{- include "quorate.secrets" $ | nindent 8 }}
{{- end }}
