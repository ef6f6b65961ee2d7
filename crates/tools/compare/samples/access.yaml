# Valid samples of accounts, RBAC, reviews and certificate requests. An access review must have no name.
- apiVersion: v1
  kind: ServiceAccount
  minimal: {}
  variants:
  - {automountServiceAccountToken: false, secrets: [{name: a}, {name: b}], imagePullSecrets: [{name: a}, {name: b}]}
  - metadata: {annotations: {kubernetes.io/enforce-mountable-secrets: "true"}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  minimal: {}
  variants:
  - rules: [{apiGroups: [""], resources: [pods, pods/log], resourceNames: [a], verbs: [get, list]},
      {apiGroups: [absent.test], resources: ["*"], verbs: ["*"]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  minimal: {}
  variants:
  - rules: [{apiGroups: [absent.test], resources: [absents], resourceNames: [a], verbs: [get]},
      {nonResourceURLs: [/absent, /absent/*], verbs: [get]}]
  - aggregationRule: {clusterRoleSelectors: [{matchLabels: {absent.test/label: "${ns}"}}]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  minimal: {roleRef: {kind: Role, name: absent}}
  variants:
  - {roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole}, subjects: [{kind: ServiceAccount, name: absent},
        {apiGroup: rbac.authorization.k8s.io, kind: User, name: "${ns}"}, {kind: Group, name: "${ns}"}]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  minimal: {roleRef: {kind: ClusterRole, name: absent}}
  variants:
  - {roleRef: {apiGroup: rbac.authorization.k8s.io},
      subjects: [{kind: ServiceAccount, name: absent, namespace: "${ns}"}, {kind: User, name: "${ns}"},
        {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "${ns}"}]}
- apiVersion: authentication.k8s.io/v1
  kind: TokenReview
  minimal: {spec: {token: t}}
  variants:
  - spec: {audiences: [a, b]}
  - status: {authenticated: true, audiences: [a], error: e, user: {username: u, uid: u, groups: [g], extra: {a: [b]}}}
- apiVersion: authentication.k8s.io/v1
  kind: SelfSubjectReview
  minimal: {}
  variants:
  - status: {userInfo: {username: u}}
- apiVersion: authorization.k8s.io/v1
  kind: SubjectAccessReview
  minimal: {metadata: {name: ""}, spec: {user: u, resourceAttributes: {}}}
  variants:
  - spec: {uid: u, groups: [g], extra: {a: [b]}, resourceAttributes: {namespace: "${ns}", verb: get, group: apps,
        version: v1, resource: deployments, subresource: scale, name: a, fieldSelector: {requirements: [
            {key: a, operator: In, values: [b]}]}, labelSelector: {requirements: [{key: a, operator: Exists}]}}}
  - spec: {resourceAttributes: {fieldSelector: {rawSelector: a=b}, labelSelector: {rawSelector: a=b}}}
  - spec: {user: null, groups: [g], resourceAttributes: null, nonResourceAttributes: {path: /absent, verb: get}}
  - status: {allowed: true, denied: true, reason: r, evaluationError: e}
- apiVersion: authorization.k8s.io/v1
  kind: LocalSubjectAccessReview
  minimal: {metadata: {name: ""}, spec: {user: u, resourceAttributes: {namespace: "${ns}"}}}
  variants:
  - spec: {uid: u, groups: [g], extra: {a: [b]}, resourceAttributes: {verb: get, resource: pods, name: a}}
  - status: {allowed: true}
- apiVersion: authorization.k8s.io/v1
  kind: SelfSubjectAccessReview
  minimal: {metadata: {name: ""}, spec: {resourceAttributes: {}}}
  variants:
  - spec: {resourceAttributes: {namespace: "${ns}", verb: list, resource: pods, labelSelector: {rawSelector: a=b}}}
  - spec: {resourceAttributes: null, nonResourceAttributes: {path: /absent, verb: get}}
  - status: {allowed: false}
- apiVersion: authorization.k8s.io/v1
  kind: SelfSubjectRulesReview
  minimal: {spec: {namespace: "${ns}"}}
  variants:
  - status: {incomplete: true, evaluationError: e, nonResourceRules: [{verbs: [get], nonResourceURLs: [/a]}],
      resourceRules: [{verbs: [get], apiGroups: [a], resources: [b], resourceNames: [c]}]}
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  minimal:
    spec:
      signerName: a.test/s
      usages: [client auth]
      request: "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlISE1HNENBUUF3RERFS01BZ0dBMVVFQXd3QllUQlpNQk1H\
        QnlxR1NNNDlBZ0VHQ0NxR1NNNDlBd0VIQTBJQQpCRmU5MDJGSUhSK3ljcnlINUJ6T0QxbjMyZFRQOFY1NFJpRkxpZXEvTldu\
        b3Mzdk42UXdSTENsd05vWnhCR3NwCmVBTVRNbWI2dWkvZUw5akNrSndiaXIrZ0FEQUtCZ2dxaGtqT1BRUURBZ05KQURCR0Fp\
        RUFoUWVqWm1rdU9ySDYKbk9mVFhBQjR6aEd0dVBaTzlrNmhJYWJrZjkvRS9xTUNJUUNHeVMxNDVGeFNDWHhUaUt6SjExZnZm\
        eHdWaTUwYgpjRDkrNTREVC8wUFE0Zz09Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo="
  variants:
  - spec: {expirationSeconds: 600, usages: [digital signature, client auth], username: u, uid: u, groups: [g],
      extra: {a: [b]}}
  - spec: {signerName: kubernetes.io/kube-apiserver-client}
  statuses:
  - status: {conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z",
          lastUpdateTime: "2020-01-01T00:00:00Z"}, {type: Failed, status: "True",
          lastTransitionTime: "2020-01-01T00:00:00Z", lastUpdateTime: "2020-01-01T00:00:00Z"}]}
  - status:
      certificate: "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJGVENCdXdJVUZNUURrdEZUYUxlWDhrQnhFQ1lWNzhNMzh1OHdDZ1lJ\
        S29aSXpqMEVBd0l3RERFS01BZ0cKQTFVRUF3d0JZVEFnRncweU56QXhNREV3TmpJeE16UmFHQTh5TVRJMk1USXdPREEyTWpF\
        ek5Gb3dEREVLTUFnRwpBMVVFQXd3QllUQlpNQk1HQnlxR1NNNDlBZ0VHQ0NxR1NNNDlBd0VIQTBJQUJGZTkwMkZJSFIreWNy\
        eUg1QnpPCkQxbjMyZFRQOFY1NFJpRkxpZXEvTldub3Mzdk42UXdSTENsd05vWnhCR3NwZUFNVE1tYjZ1aS9lTDlqQ2tKd2IK\
        aXI4d0NnWUlLb1pJemowRUF3SURTUUF3UmdJaEFNM1VFQVhURkx1cnBZMll2SlBjS29rb3MyRzhRZkg3L1dpTwpFVi9EQmlX\
        RUFpRUE0aWVaV3dtSjgyZkxHbzczVHpDenFQR2Fzb0tvWGRXUWRyUXk4VWxGR1I4PQotLS0tLUVORCBDRVJUSUZJQ0FURS0t\
        LS0tCg=="
