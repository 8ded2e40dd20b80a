{{/*
Helm keeps values for later upgrades. So whatever may count only once names the revision that it is for. A later revision is refused, since
that upgrade would come as a surprise.
*/}}

{{/* Takes `root` and the `name` of an override, whose value is a revision. Gives "true" if it is for this upgrade. */}}
{{- define "quorate.overrides" -}}
{{- $value := get .root.Values .name }}
{{- $now := .root.Release.Revision }}
{{- /* upgradeUnready may also be true. That counts only if the installed release says that it hasn't got it, so it isn't reused. */}}
{{- if kindIs "bool" $value }}
{{- $installed := lookup "apps/v1" "StatefulSet" .root.Release.Namespace .root.Release.Name }}
{{- if and $value (eq (dig "metadata" "annotations" "quorate/upgrade-unready" "" $installed) "false") }}true{{ end }}
{{- else if gt (int $value) $now }}
{{- fail (printf "%s=%d is for a later upgrade. Set it to 0, or for this one, set %s=%d" .name (int $value) .name $now) }}
{{- else if eq (int $value) $now }}true
{{- end }}
{{- end }}

{{/*
Takes `root` and a `command`. Gives the values under COMMAND.REVISION for this upgrade as JSON, so no request inherits from an earlier one.
Values directly under COMMAND are a draft, which has `isDraft`. Its check must refuse it, so that no release ever stores one.
*/}}
{{- define "quorate.request" -}}
{{- $now := .root.Release.Revision }}
{{- $request := dict }}
{{- $draft := dict }}
{{- range $key, $value := get .root.Values .command | default dict }}
{{- if kindIs "invalid" $value }}
{{- else if not (regexMatch "^[0-9]+$" $key) }}
{{- $draft = merge $draft (dict $key $value "isDraft" true) }}
{{- else if gt (int $key) $now }}
{{- fail (printf "%s.%s is for another upgrade, since this is revision %d. Remove it from the values" $.command $key $now) }}
{{- else if eq (int $key) $now }}
{{- $request = $value }}
{{- end }}
{{- end }}
{{- $request = $draft | default $request }}
{{- /* Under `helm template`, every run is revision 1, and the tools that use it would run the Job at each sync. */}}
{{- if and $request (not (and .root.Release.IsUpgrade (lookup "v1" "Service" .root.Release.Namespace .root.Release.Name))) }}
{{- fail (printf "`%s` works only in `helm upgrade` of an installed release, and not with a client-side --dry-run. Remove it from the values" .command) }}
{{- end }}
{{- toJson $request }}
{{- end }}

{{/* Takes `root`, a `command` and its `request`. Gives the option of `helm upgrade` that asks for it in this revision. */}}
{{- define "quorate.requestOption" -}}
{{- $pairs := list }}
{{- range $key, $value := omit .request "isDraft" }}
{{- if $value }}
{{- $text := kindIs "slice" $value | ternary (printf "{%s}" (join "," $value)) (toString $value) }}
{{- $pairs = append $pairs (printf "%s.%d.%s=%s" $.command $.root.Release.Revision $key $text) }}
{{- end }}
{{- end }}
{{- printf "--set '%s'" (join "," $pairs) }}
{{- end }}

{{/* Takes `root` and a `command`. With a pod's number after it, this still has at most 63 characters. */}}
{{- define "quorate.jobPrefix" -}}
{{ .root.Release.Name | trunc 42 }}-{{ .command }}
{{- end }}
