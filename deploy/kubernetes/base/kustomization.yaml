# kubectl apply -k deploy/kubernetes/base
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - disruption-budget.yaml
  - statefulset.yaml
# The name of the generated map changes with its content, so that a change restarts the pods, one after another.
configMapGenerator:
  - name: quorate
    files:
      - quorate.toml
images:
  - name: quorate
    newName: registry.example.com/quorate
    newTag: 0.2.0
