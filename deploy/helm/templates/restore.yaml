{{- $job := dict "root" . "command" "restore" }}
{{- with include "quorate.request" $job | fromJson }}
{{- $values := $.Values.backup | default dict }}
{{- if or .url .claim }}
{{- $values = omit $values "url" "claim" }}
{{- end }}
{{- $values = merge (pick . "url" "claim" "secret") (deepCopy $values) }}
{{- $place := include "quorate.backupPlace" $values }}
{{- $arguments := list (eq (toString .from) "newest" | ternary $place (printf "%s/%v" (trimSuffix "/" $place) .from)) }}
{{- range .options }}
{{- $arguments = append $arguments (printf "--%s" .) }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.jobPrefix" $job }}-{{ $.Release.Revision }}
  labels: {{- include "quorate.jobLabels" $job | nindent 4 }}
  annotations:
    # `helm rollback` would create an ordinary Job again, but doesn't run this hook.
    helm.sh/hook: post-upgrade
spec:
  # With --replace, a later attempt would delete what clients have written meanwhile.
  backoffLimit: 0
  activeDeadlineSeconds: {{ $values.deadlineSeconds | default 21600 | int }}
  ttlSecondsAfterFinished: 86400
  template: {{- include "quorate.backupPod" (merge (dict "arguments" $arguments "values" $values) $job) | nindent 4 }}
{{- end }}
