# The suite with receptors autoscaled on queue length. Requires KEDA (https://keda.sh) 2.10 or later in the cluster.
# kubectl create namespace experimento
# kubectl -n experimento create secret generic experimento … (see ../kubernetes/kustomization.yaml)
# kubectl apply -k deploy/kubernetes-keda
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: experimento # explicit, because KEDA reaches the broker from another namespace
resources: [../kubernetes, scaled.yaml]
patches:
  - target: {kind: Deployment, name: callcenter}
    patch: | # KEDA manages the replica count
      - op: remove
        path: /spec/replicas
