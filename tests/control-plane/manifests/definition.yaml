apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
      subresources: {status: {}}
      additionalPrinterColumns: [{name: Size, type: number, jsonPath: .spec.size}]
---
# Its versions differ, so it is stored in another form.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: gadgets.example.org}
spec:
  group: example.org
  scope: Cluster
  names: {plural: gadgets, kind: Gadget}
  conversion:
    strategy: Webhook
    webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: default, name: gone}}}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, properties: {color: {type: string}}}}
      additionalPrinterColumns: [{name: Color, type: string, jsonPath: .color}]
      selectableFields: [{jsonPath: .color}]
    - {name: v1beta1, served: false, storage: false, schema: {openAPIV3Schema: {type: object}}}
