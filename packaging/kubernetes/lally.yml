# What the chart in packaging/helm renders with its defaults; made by packaging/check --write.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lally
  labels:
    app.kubernetes.io/name: lally
    app.kubernetes.io/instance: lally
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: lally
      app.kubernetes.io/instance: lally

---
apiVersion: v1
kind: Service
metadata:
  name: lally
  labels:
    app.kubernetes.io/name: lally
    app.kubernetes.io/instance: lally
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: lally
    app.kubernetes.io/instance: lally
  ports:
    - name: http
      port: 3000
      targetPort: http
    - name: redis
      port: 6379
      targetPort: redis
---
# Gives each node a DNS name, even before it is ready, because nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: lally-peers
  labels:
    app.kubernetes.io/name: lally
    app.kubernetes.io/instance: lally
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: lally
    app.kubernetes.io/instance: lally
  ports:
    - name: grpc
      port: 50071
      targetPort: grpc

---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lally
  labels:
    app.kubernetes.io/name: lally
    app.kubernetes.io/instance: lally
spec:
  replicas: 3
  serviceName: lally-peers
  # Starts all pods at once, because no node becomes ready before the others are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: lally
      app.kubernetes.io/instance: lally
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lally
        app.kubernetes.io/instance: lally
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "3000"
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
              app.kubernetes.io/name: lally
              app.kubernetes.io/instance: lally
      containers:
        - name: lally
          image: "lally:0.1.0"
          imagePullPolicy: IfNotPresent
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
              value: $(POD_NAME).lally-peers.$(POD_NAMESPACE).svc
            - name: LALLY_SEED_NODE
              value: lally-0.lally-peers.$(POD_NAMESPACE).svc:50071,lally-1.lally-peers.$(POD_NAMESPACE).svc:50071,lally-2.lally-peers.$(POD_NAMESPACE).svc:50071
            - name: LALLY_INSECURE
              value: "true"
            - name: LALLY_READ_QUORUM
              value: "majority"
            - name: LALLY_SHUTDOWN_DELAY
              value: "3s"
            - name: LALLY_WRITE_QUORUM
              value: "majority"
          # /healthz answers from the start. Becoming ready may take long, and must not cause a restart.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/lally
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 8Gi
