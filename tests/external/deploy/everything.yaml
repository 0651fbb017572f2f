# Values that turn on every part of the chart.
image: {pullSecrets: [registry]}
settings:
  log: {retention_age: 7d}
  admission: {messages_max: 1000000} # Helm must not write it as 1e+06
tls:
  enabled: true
  issuerRef: {name: ca, kind: Issuer}
access:
  policy: ["p, shop, orders, produce"]
external: {enabled: true, domain: log.example, kafkaPort: 9094, sourceRanges: [10.0.0.0/8]}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
podAnnotations: {note: "a: \"b\"\n{{ c }}"}
tolerations: [{key: storage, operator: Exists}]
