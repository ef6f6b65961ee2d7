# Replace CA_BUNDLE with the CA of the Secret greeter-tls, in base64. Its certificate must name greeter.default.svc.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: greetings.example.balsa.dev}
spec:
  group: example.balsa.dev
  scope: Namespaced
  names: {kind: Greeting, plural: greetings}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig: {service: {namespace: default, name: greeter, path: /convert}, caBundle: CA_BUNDLE}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns: [{name: Text, type: string, jsonPath: .status.text}]
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              name:
                description: Who is greeted.
                type: string
                default: world
                x-kubernetes-validations: [{rule: "self == self.trim()", message: must not start or end with a space}]
          status: &status {type: object, properties: {text: {type: string}}}
  - name: v1beta1
    served: true
    storage: false
    deprecated: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, properties: {who: {type: string}}}
          status: *status
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: greeter}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: greeter}
rules:
- {apiGroups: [example.balsa.dev], resources: [greetings, greetings/status], verbs: [list, watch, patch]}
- {apiGroups: [""], resources: [configmaps], verbs: [list, watch, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: greeter}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: greeter}
subjects: [{kind: ServiceAccount, namespace: default, name: greeter}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: greeter}
spec:
  selector: {matchLabels: {app: greeter}}
  template:
    metadata: {labels: {app: greeter}}
    spec:
      serviceAccountName: greeter
      terminationGracePeriodSeconds: 1
      volumes: [{name: tls, secret: {secretName: greeter-tls}}]
      containers:
      - name: operator
        image: registry.local/greeter:1
        command: [/bin/example-operator]
        volumeMounts: [{name: tls, mountPath: /tls}]
        readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: greeter}
spec:
  selector: {app: greeter}
  ports: [{port: 443, targetPort: 8443}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: greeter}
webhooks:
- name: pods.example.balsa.dev
  admissionReviewVersions: [v1]
  sideEffects: None
  objectSelector: {matchExpressions: [{key: greet, operator: Exists}]}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  clientConfig: {service: {namespace: default, name: greeter, path: /admit}, caBundle: CA_BUNDLE}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.echo.balsa.dev}
spec:
  group: echo.balsa.dev
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 10
  service: {namespace: default, name: greeter}
  caBundle: CA_BUNDLE
