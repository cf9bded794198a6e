# For trials on fewer machines than pods, such as minikube. Pods share machines, so losing one machine can cost every quorum.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
patches:
  - path: statefulset.yaml
