# The suite with an existing RabbitMQ, ideally a three-node cluster, as its message broker.
# kubectl -n experimento create secret generic rabbitmq --from-literal=url=amqp://user:password@rabbitmq.other.svc:5672/vhost
# kubectl apply -k deploy/kubernetes-rabbitmq
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes-keda]
patches:
  - path: part.yaml
    target: {labelSelector: app.kubernetes.io/component=part}
  - path: scaled.yaml
