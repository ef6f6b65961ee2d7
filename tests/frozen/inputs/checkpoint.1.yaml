# Objects that are created before the checkpoint, from feature level 1 on.
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: sales}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data: {greeting: hello from the checkpoint, text: "Grüße, 世界 \"quoted\" \\ \t\n"}
binaryData: {bytes: AAH+/w==}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: deleted-later, namespace: shop}
data: {note: a later log entry deletes this object}
---
apiVersion: v1
kind: Secret
metadata: {name: login, namespace: shop}
stringData: {password: test-password}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: clerk, namespace: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: clerk, namespace: shop}
rules: [{apiGroups: [""], resources: [configmaps], verbs: [get, list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: clerk, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: clerk}
subjects: [{kind: ServiceAccount, name: clerk, namespace: shop}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: shop-auditor}
rules: [{apiGroups: [""], resources: [nodes], verbs: [list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: shop-auditor}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: shop-auditor}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: auditors}]
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: shop-urgent}
value: 1000
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: cashier, namespace: shop}
spec: {holderIdentity: cashier-1, leaseDurationSeconds: 15}
