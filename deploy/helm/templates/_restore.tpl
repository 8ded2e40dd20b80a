{{/* Refuses a restore that is incomplete or unconfirmed, or would run beside another. */}}
{{- define "quorate.checkRestore" -}}
{{- $job := dict "root" . "command" "restore" }}
{{- $request := include "quorate.request" $job | fromJson }}
{{- $jobs := include "quorate.installedJobs" $job | fromJson }}
{{- if $request }}
{{- $options := $request.options | default list }}
{{- if not $request.from }}
{{- fail "say which backup to restore: set restore.from to `newest`, or to the name of a backup's folder" }}
{{- else if and $request.url $request.claim }}
{{- fail "set either restore.url or restore.claim, not both" }}
{{- else if not (or $request.url $request.claim (.Values.backup).url (.Values.backup).claim) }}
{{- fail "the restore has no source: set restore.url or restore.claim" }}
{{- else if and (has "replace" $options) (has "merge" $options) }}
{{- fail "restore.options can have either `replace` or `merge`, not both" }}
{{- end }}
{{- range $name, $state := $jobs }}
{{- if eq $state "Running" }}
{{- fail (printf "the Job %s is still restoring. Wait for it, or delete it" $name) }}
{{- end }}
{{- end }}
{{- if $request.isDraft }}
{{- fail (printf "a restore changes keys, users and settings. To confirm it, repeat the upgrade with this instead:\n\n    %s\n"
  (include "quorate.requestOption" (set $job "request" $request))) }}
{{- end }}
{{- else }}
{{- /* Helm reuses no values of a failed upgrade, so its command was repeated. That would succeed without restoring anything. */}}
{{- range $revision, $earlier := .Values.restore }}
{{- $name := printf "%s-%s" (include "quorate.jobPrefix" $job) $revision }}
{{- if and $earlier (eq (get $jobs $name) "Failed") }}
{{- fail (printf "the Job %s has failed. Delete it to upgrade without a restore, or try again with this instead:\n\n    %s\n"
  $name (include "quorate.requestOption" (set $job "request" $earlier))) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
