# More nodes for the cluster of ../base, which must be running: kubectl apply -k deploy/kubernetes/more
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - statefulset.yaml
configMapGenerator:
  - name: quorate-more
    files:
      - node.toml
images:
  - name: quorate
    newName: registry.example.com/quorate
    newTag: 0.2.0
