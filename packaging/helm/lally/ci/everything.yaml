# Every value differs from its default: for packaging/check.
replicas: 5
copies: 3
zoneLabel: topology.kubernetes.io/zone
scaleDownEnv:
  - {name: LALLY_CA, value: /etc/lally/tls/ca.pem}
image:
  repository: registry.example/lally
  tag: "1.2.3"
  pullPolicy: Always
  pullSecrets: [{name: registry}]
config:
  max_value_bytes: 10000000
  fsync: always
  hooks: audit
  recover_from_peers: true
env:
  - name: EXAMPLE
    valueFrom: {secretKeyRef: {name: example, key: token}}
volumes:
  - name: certificates
    secret: {secretName: certificates}
volumeMounts:
  - {name: certificates, mountPath: /etc/lally/tls, readOnly: true}
resources:
  requests: {cpu: "2", memory: 4Gi}
  limits: {cpu: "4", memory: 4Gi}
storage:
  size: 100Gi
  className: fast
service:
  type: LoadBalancer
  port: 80
podAnnotations: {example: "yes"}
nodeSelector: {disk: ssd}
tolerations:
  - {key: database, operator: Exists, effect: NoSchedule}
