{{- with ((.Values.backup).serviceAccount).annotations }}
# A web identity for the backup and restore Jobs. It has no rights in Kubernetes, and the cloud's webhook mounts a token of its own.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "quorate.backupAccount" $ | quote }}
  labels: {{- include "quorate.jobLabels" (dict "root" $ "command" "backup") | nindent 4 }}
  annotations: {{- toYaml . | nindent 4 }}
automountServiceAccountToken: false
{{- end }}
