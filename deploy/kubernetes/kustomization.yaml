# kubectl create secret generic experimento --from-literal=broker="$(openssl rand -hex 24)" --from-literal=token="$(openssl rand -hex 24)"
# kubectl apply -k deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
labels:
  - pairs: {app.kubernetes.io/part-of: experimento}
    includeSelectors: true
    includeTemplates: true
resources: [broker.yaml, api.yaml, logs.yaml, workers.yaml, network.yaml]
configMapGenerator:
  - {name: broker-repair, files: [repair-broker.sh]}
images:
  - name: suite # the image of this repository's Dockerfile
    newName: experimento-de-disponibilidad
    newTag: "1.13.0"
# Settings shared by all roles.
patches:
  - target: {labelSelector: app.kubernetes.io/component=part}
    path: part.yaml
