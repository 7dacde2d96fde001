# By default a slow receptor gets 16 checks per message. Add a receptor for every two queued messages.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: callcenter}
spec:
  scaleTargetRef: {name: callcenter}
  minReplicaCount: 1
  maxReplicaCount: 8
  pollingInterval: 5
  triggers:
    - type: redis
      metadata: {address: "broker.experimento.svc:6379", listName: callcenter, listLength: "2"}
      authenticationRef: {name: broker}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata: {name: broker}
spec:
  secretTargetRef: [{parameter: password, name: experimento, key: broker}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: keda}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: broker}}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: keda}}
          podSelector: {matchLabels: {app: keda-operator}}
      ports: [{port: redis}]
