{{- $name := include "lally.name" . -}}
{{- if lt (int .Values.replicas) (int .Values.copies) -}}
{{- fail "replicas must not be less than copies" -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "lally.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # Starts all pods at once, because no node becomes ready before the others are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "lally.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "lally.labels" . | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "3000"
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Otherwise Kubernetes sets LALLY_PORT and the like, which look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # 3 s of shutdown_delay, up to 10 s for a graceful stop, and a margin.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "lally.labels" . | nindent 14 }}
        {{- if .Values.zoneLabel }}
        - maxSkew: 1
          topologyKey: {{ .Values.zoneLabel }}
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              {{- include "lally.labels" . | nindent 14 }}
        {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: lally
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          ports:
            - name: http
              containerPort: 3000
            - name: redis
              containerPort: 6379
            - name: grpc
              containerPort: 50071
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: LALLY_BIND
              value: "::"
            - name: LALLY_DATA_DIR
              value: /var/lib/lally/data
            - name: LALLY_ADVERTISE_ADDR
              value: $(POD_NAME).{{ $name }}-peers.$(POD_NAMESPACE).svc
            - name: LALLY_SEED_NODE
              value: {{ include "lally.seeds" . }}
            {{- if ne (toString .Values.copies) "all" }}
            - name: LALLY_COPIES
              value: {{ quote .Values.copies }}
            {{- end }}
            {{- with .Values.zoneLabel }}
            - name: LALLY_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ . }}']
            {{- end }}
            {{- range $key, $value := .Values.config }}
            - name: LALLY_{{ upper $key }}
              {{- /* Numbers of a file of values are floating: large ones would get an exponent. */}}
              value: {{ ternary (int64 $value) $value (kindIs "float64" $value) | quote }}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          # /healthz answers from the start. Becoming ready may take long, and must not cause a restart.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
              {{- if .Values.config.http_tls_cert }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
              {{- if .Values.config.http_tls_cert }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/lally
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      {{- with .Values.volumes }}
      volumes:
        {{- toYaml . | nindent 8 }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
