# Valid samples of CRDs, APIServices, webhooks and admission policies. The last two match only a group that is absent.
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  minimal: {metadata: {name: "things.${ns}.test"},
    spec: {group: "${ns}.test", scope: Namespaced, names: {plural: things, kind: Thing},
      versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}
  variants:
  - spec: {names: {singular: thing, listKind: ThingList, shortNames: ["t${ns}"], categories: ["c${ns}"]},
      conversion: {strategy: None}, preserveUnknownFields: false, versions: [{name: v1, served: true, storage: true,
          schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object,
            properties: {size: {type: integer}}}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}},
          selectableFields: [{jsonPath: .spec.size}], subresources: {status: {}, scale: {specReplicasPath: .spec.size,
            statusReplicasPath: .status.size, labelSelectorPath: .status.selector}}, additionalPrinterColumns: [
            {name: Size, type: integer, format: int32, description: d, priority: 1, jsonPath: .spec.size}]},
        {name: v1beta1, served: true, storage: false, deprecated: true, deprecationWarning: w,
          schema: {openAPIV3Schema: {type: object}}}]}
  - spec: {scope: Cluster}
  - spec: {conversion: {strategy: Webhook,
        webhook: {conversionReviewVersions: [v1], clientConfig: {url: "https://127.0.0.1:1/c"}}}}
  - spec: {conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1, v1beta1],
          clientConfig: {caBundle: "", service: {namespace: "${ns}", name: absent, path: /p, port: 1}}}}}
  - spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, title: t,
            description: d, externalDocs: {description: d, url: "https://127.0.0.1:1/d"}, required: [a], properties: {
            a: {type: string, minLength: 1, maxLength: 9, pattern: "^a", enum: [a, ab], default: a, example: ab},
            b: {type: string, format: date-time, nullable: true}}}}}]}
  - spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object,
            properties: {a: {type: number, minimum: 0, maximum: 9.5, exclusiveMinimum: true, exclusiveMaximum: true,
            multipleOf: 0.5}, b: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}}}}}]}
  - spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object,
            properties: {a: {type: array, minItems: 1, maxItems: 9, uniqueItems: false, x-kubernetes-list-type: set,
            items: {type: string}}, b: {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k],
            items: {type: object, required: [k], properties: {k: {type: string}}}}}}}}]}
  - spec: {versions: [
        {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {type: object,
            minProperties: 1, maxProperties: 9, x-kubernetes-map-type: atomic, additionalProperties: {type: boolean}},
            b: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}}}}}]}
  - spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {
            a: {type: integer, allOf: [{minimum: 1}], oneOf: [{maximum: 3}, {minimum: 7}], not: {enum: [2]}}}}}}]}
  - spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object,
            properties: {spec: {type: object, properties: {a: {type: integer}}, x-kubernetes-validations: [
            {rule: self.a > 0, message: m, messageExpression: "'m'", reason: FieldValueForbidden, fieldPath: .a},
            {rule: "!oldSelf.hasValue() || self == oldSelf.value()", optionalOldSelf: true}]}}}}}]}
  statuses:
  - status: {storedVersions: [v1], acceptedNames: {plural: things, singular: thing, kind: Thing, listKind: ThingList},
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  minimal: {metadata: {name: "v1.api.${ns}.test"},
    spec: {group: "api.${ns}.test", version: v1, groupPriorityMinimum: 100, versionPriority: 10}}
  variants:  # While one of these exists, discovery is incomplete, and Kubernetes finishes no deletion of a namespace.
  - spec: {service: {namespace: "${ns}", name: absent, port: 1}, insecureSkipTLSVerify: true}
  - spec: {service: {namespace: "${ns}", name: absent}, caBundle: YQ==}
  statuses:
  - status: {conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  minimal: {}
  variants:
  - webhooks: [{name: a.hook.test, clientConfig: {url: "https://127.0.0.1:1/a"}, sideEffects: None,
        admissionReviewVersions: [v1], failurePolicy: Ignore, timeoutSeconds: 1, matchPolicy: Exact,
        namespaceSelector: {matchLabels: {a: b}}, objectSelector: {matchLabels: {a: b}}, rules: [
          {apiGroups: [absent.test], apiVersions: [v1], resources: [absents], operations: [CREATE], scope: Namespaced}],
        matchConditions: [{name: a, expression: "false"}, {name: b, expression: has(object.spec)}]},
      {name: b.hook.test, sideEffects: NoneOnDryRun, admissionReviewVersions: [v1, v1beta1],
        clientConfig: {caBundle: YQ==, service: {namespace: "${ns}", name: absent, path: /p, port: 1}}}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  minimal: {}
  variants:
  - webhooks: [{name: a.hook.test, clientConfig: {url: "https://127.0.0.1:1/a"}, sideEffects: None,
        admissionReviewVersions: [v1], failurePolicy: Ignore, timeoutSeconds: 1, matchPolicy: Exact,
        namespaceSelector: {matchLabels: {a: b}}, objectSelector: {matchLabels: {a: b}}, rules: [
          {apiGroups: [absent.test], apiVersions: [v1], resources: [absents], operations: [CREATE], scope: Namespaced}],
        matchConditions: [{name: a, expression: "false"}, {name: b, expression: has(object.spec)}],
        reinvocationPolicy: IfNeeded},
      {name: b.hook.test, sideEffects: NoneOnDryRun, admissionReviewVersions: [v1, v1beta1],
        clientConfig: {caBundle: YQ==, service: {namespace: "${ns}", name: absent, path: /p, port: 1}}}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  minimal: {spec: {matchConstraints: {resourceRules: [{apiGroups: [absent.test], apiVersions: [v1],
          resources: [absents], operations: [CREATE]}]}, validations: [{expression: "true"}]}}
  variants:
  - spec: {failurePolicy: Ignore, paramKind: {apiVersion: v1, kind: ConfigMap},
      matchConstraints: {matchPolicy: Exact, namespaceSelector: {matchLabels: {a: b}},
        objectSelector: {matchLabels: {a: b}}, excludeResourceRules: [{apiGroups: [absent.test], apiVersions: [v1],
            resources: [absents], operations: [CREATE], resourceNames: [a], scope: Cluster}]},
      matchConditions: [{name: a, expression: "false"}, {name: b, expression: has(object.spec)}],
      variables: [{name: a, expression: "1"}, {name: b, expression: variables.a + 1}],
      validations: [{expression: variables.b > 0, message: m, messageExpression: "'m'", reason: Forbidden}]}
  - spec: {auditAnnotations: [{key: k, valueExpression: "'v'"}]}
  statuses:
  - status: {observedGeneration: 1,
      typeChecking: {expressionWarnings: [{fieldRef: "spec.validations[0].expression", warning: w}]},
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"}]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  minimal: {spec: {policyName: absent, validationActions: [Deny]}}
  variants:
  - spec: {validationActions: [Warn], paramRef: {name: a, namespace: "${ns}", parameterNotFoundAction: Allow},
      matchResources: {matchPolicy: Exact, namespaceSelector: {matchLabels: {a: b}},
        objectSelector: {matchLabels: {a: b}},
        resourceRules: [{apiGroups: [absent.test], apiVersions: [v1], resources: [absents], operations: [CREATE]}]}}
  - spec: {paramRef: {selector: {matchLabels: {a: b}}, parameterNotFoundAction: Deny}}
  - spec: {validationActions: [Audit]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  minimal: {spec: {matchConstraints: {resourceRules: [{apiGroups: [absent.test], apiVersions: [v1],
          resources: [absents], operations: [CREATE]}]}, reinvocationPolicy: Never,
      mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}]}}
  variants:
  - spec: {failurePolicy: Ignore, paramKind: {apiVersion: v1, kind: ConfigMap},
      matchConstraints: {matchPolicy: Exact, namespaceSelector: {matchLabels: {a: b}},
        objectSelector: {matchLabels: {a: b}}, excludeResourceRules: [{apiGroups: [absent.test], apiVersions: [v1],
            resources: [absents], operations: [CREATE], resourceNames: [a], scope: Cluster}]},
      matchConditions: [{name: a, expression: "false"}, {name: b, expression: has(object.spec)}],
      variables: [{name: a, expression: "1"}, {name: b, expression: variables.a + 1}], reinvocationPolicy: IfNeeded}
  - spec: {mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'add', path: '/a', value: 1}]"}}]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicyBinding
  minimal: {spec: {policyName: absent}}
  variants:
  - spec: {paramRef: {name: a, namespace: "${ns}", parameterNotFoundAction: Allow}, matchResources: {matchPolicy: Exact,
        namespaceSelector: {matchLabels: {a: b}}, objectSelector: {matchLabels: {a: b}},
        resourceRules: [{apiGroups: [absent.test], apiVersions: [v1], resources: [absents], operations: [CREATE]}]}}
  - spec: {paramRef: {selector: {matchLabels: {a: b}}, parameterNotFoundAction: Deny}}
