{{- $urls := dict }}
{{- range $name, $values := .Values.relays }}
{{- /* `--set relays.NAME=null` may leave the key behind. */}}
{{- if kindIs "map" $values }}
{{- $relay := dict "root" $ "name" $name "values" $values "path" (printf "relays.%s" $name) }}
{{- include "quorate.checkRelay" $relay }}
{{- $url := printf "%s/%s" $values.secret ($values.secretKey | default "url") }}
{{- with get $urls $url }}
{{- fail (printf "relays.%s and relays.%s have the same URL, so each command would be applied twice. Keep one of them" . $name) }}
{{- end }}
{{- $_ := set $urls $url $name }}
{{- $resource := printf "%s-relay-%s" $.Release.Name (replace "_" "-" $name) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $resource }}
  labels: {{- include "quorate.relayLabels" $relay | nindent 4 }}
spec:
  # One holds the slot, and the others are standbys.
  replicas: {{ dig "replicas" 2 $values | int }}
  # A relay is ready before it has logged in. One that is refused exits within this time, and so replaces none that works.
  minReadySeconds: 15
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels: {{- include "quorate.relayLabels" $relay | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.relayLabels" $relay | nindent 8 }}
      annotations: {{- $values.podAnnotations | default dict | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.pod" $ | nindent 6 }}
      topologySpreadConstraints:
        {{- range $key, $otherwise := dict "kubernetes.io/hostname" "DoNotSchedule" "topology.kubernetes.io/zone" "ScheduleAnyway" }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $otherwise }}
          nodeTaintsPolicy: Honor
          # If old pods counted, an update could leave both new ones on one machine.
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {{- include "quorate.relayLabels" $relay | nindent 14 }}
        {{- end }}
      {{- if $values.install }}
      # Not a hook: `helm install --wait` would run it only when the relays are ready, and they exit until it has run.
      initContainers:
        - name: install
          {{- include "quorate.relayContainer" $relay | nindent 10 }}
          args:
            - relay
            - install
            - --name={{ $name }}
            {{- range $values.allow }}
            - {{ printf "--allow=%s" . | quote }}
            {{- end }}
            {{- include "quorate.clientOptions" $relay | nindent 12 }}
      {{- end }}
      containers:
        - name: relay
          {{- include "quorate.relayContainer" $relay | nindent 10 }}
          args:
            - relay
            - --name={{ $name }}
            # Unlike 0.0.0.0, this also works in a pod that has only IPv6.
            - --metrics=$(POD_IP):7400
            {{- include "quorate.clientOptions" $relay | nindent 12 }}
          ports:
            - name: metrics
              containerPort: 7400
          # Both probes pass on a standby, and during outages of PostgreSQL or the cluster, which a restart wouldn't end.
          livenessProbe:
            httpGet: {path: /metrics, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /metrics, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
      volumes:
        {{- include "quorate.secrets" $ | nindent 8 }}
        {{- with $values.files }}
        - name: postgres
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440, the most that a key of root may allow
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $resource }}
  labels: {{- include "quorate.relayLabels" $relay | nindent 4 }}
spec:
  maxUnavailable: 1
  # Relays that wait for an operator don't hold up a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "quorate.relayLabels" $relay | nindent 6 }}
{{- end }}
{{- end }}
