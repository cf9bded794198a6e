# Three nodes. They need a Secret named `starling`. docs/install.md says how to start, grow and shrink them.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
  - network-policy.yaml
# The name has a hash of the file, so a change of the settings restarts the pods, one at a time.
configMapGenerator:
  - name: starling
    files: [starling.toml]
# Name the image that you have built and pushed.
images:
  - name: starling
    newName: registry.example/starling
    newTag: 0.7.0
