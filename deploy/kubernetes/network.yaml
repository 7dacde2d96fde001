# Only the suite's pods can reach the broker; the API is the only other ingress allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: parts}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/part-of: experimento}} # leaves the namespace's other pods alone
  policyTypes: [Ingress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: broker}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: broker}}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {matchLabels: {app.kubernetes.io/part-of: experimento}}}]
      ports: [{port: redis}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: api}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: api}}
  policyTypes: [Ingress]
  ingress: [{ports: [{port: http}]}]
