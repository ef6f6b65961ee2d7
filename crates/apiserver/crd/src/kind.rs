//! A CustomResourceDefinition as kinds of the registry, one for each version.

use crate::Schema;
use bytes::Bytes;
use objects::kinds::definition::{id_of, version_order};
use objects::kinds::node::condition;
use objects::registry::{self, Column};
use objects::views::{CustomResourceColumnDefinition, CustomResourceDefinition, CustomResourceDefinitionVersion};
use objects::{FieldErrors, Kind, KindId, Record, Revision, Served, Value, json};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::OnceLock;

pub struct Definition {
    pub id: KindId,
    pub is_established: bool,
    pub is_terminating: bool,
    pub generation: i64,
    /// An object that was written after this revision has the current defaults.
    pub revision: Revision,
    /// The most stable and newest first.
    pub versions: Vec<Version>,
    /// `spec.conversion.webhook`; null if versions differ only in name.
    pub webhook: Value,
    passes_max: OnceLock<Option<usize>>,
}

pub struct Version {
    pub kind: &'static Kind,
    pub is_served: bool,
    pub is_storage: bool,
    pub deprecation: Option<String>,
    /// The stored CRD, and this version's place in it.
    source: (Bytes, usize),
    schema: OnceLock<Schema>,
}

fn leaked(text: &str) -> &'static str {
    String::leak(text.into())
}

/// Kinds are `'static`, so each distinct one is allocated once and kept: a few hundred bytes, without the schema.
fn interned(id: KindId, crd: &Value, version: CustomResourceDefinitionVersion) -> &'static Kind {
    static KINDS: Mutex<BTreeMap<String, &'static Kind>> = Mutex::new(BTreeMap::new());
    let names = if CustomResourceDefinition::of(crd).status().accepted_names().kind().is_empty() {
        CustomResourceDefinition::of(crd).spec().names()
    } else {
        CustomResourceDefinition::of(crd).status().accepted_names()
    };
    let parts =
        ["name", "subresources", "additionalPrinterColumns", "selectableFields"].map(|field| version.member(field));
    let signature = json!([
        id.0,
        CustomResourceDefinition::of(crd).spec().group(),
        CustomResourceDefinition::of(crd).spec().scope(),
        names,
        parts
    ])
    .to_string();

    let column = |column: CustomResourceColumnDefinition| Column {
        name: leaked(column.name()),
        ty: leaked(column.type_()),
        priority: u8::from(column.priority() > Some(0)),
        path: leaked(column.json_path()),
    };
    let (has_status, scale, columns) = (
        version.subresources().status().is_object(),
        version.subresources().scale(),
        version.additional_printer_columns(),
    );
    KINDS.lock().entry(signature).or_insert_with(|| {
        Box::leak(Box::new(Kind {
            id,
            group: leaked(CustomResourceDefinition::of(crd).spec().group()),
            version: leaked(version.name()),
            kind: leaked(names.kind()),
            list_kind: leaked(names.list_kind()),
            plural: leaked(CustomResourceDefinition::of(crd).spec().names().plural()),
            singular: leaked(names.singular()),
            short_names: Vec::leak(names.short_names().iter().map(leaked).collect()),
            categories: Vec::leak(names.categories().iter().map(leaked).collect()),
            namespaced: CustomResourceDefinition::of(crd).spec().scope() == "Namespaced",
            has_status,
            has_scale: scale.is_object(),
            scale_paths: [scale.spec_replicas_path(), scale.status_replicas_path(), scale.label_selector_path()]
                .map(|path| leaked(path.trim_start_matches('.'))),
            selectable: Vec::leak(
                version
                    .selectable_fields()
                    .iter()
                    .map(|field| leaked(field.json_path().trim_start_matches('.')))
                    .collect(),
            ),
            columns: if columns.is_empty() {
                registry::CUSTOM.columns
            } else {
                Vec::leak(columns.iter().map(column).collect())
            },
            ..registry::CUSTOM
        }))
    })
}

impl Definition {
    /// Computes `passes_max`. The first call compiles the schemas.
    pub fn measure(&self) {
        self.passes_max.get_or_init(|| self.versions.iter().map(|version| version.schema().passes_max()).sum());
    }

    /// The passes over an object that a write can cost. `None` if there is no bound, and before `measure`.
    pub fn passes_max(&self) -> Option<usize> {
        *self.passes_max.get()?
    }

    pub fn of(record: &Record) -> Definition {
        let (crd, id) = (record.value(), id_of(&record.header.uid));
        let version = |(at, version): (usize, CustomResourceDefinitionVersion)| {
            let kind = interned(id, &crd, version);
            let warning = || {
                version
                    .member("deprecationWarning")
                    .as_str()
                    .map_or_else(|| format!("{} {} is deprecated", kind.api_version(), kind.kind), String::from)
            };
            Version {
                kind,
                is_served: version.served() == Some(true),
                is_storage: version.storage() == Some(true),
                deprecation: (version.deprecated()).then(warning),
                source: (record.json.clone(), at),
                schema: OnceLock::new(),
            }
        };
        let mut versions: Vec<Version> =
            CustomResourceDefinition::of(&crd).spec().versions().iter().enumerate().map(version).collect();
        versions.sort_by_key(|version| version_order(version.kind.version));
        Definition {
            id,
            is_established: condition(&crd, "Established") == "True" && !versions.is_empty(),
            is_terminating: record.header.deletion.is_some(),
            generation: record.header.generation,
            revision: record.header.revision,
            versions,
            passes_max: OnceLock::new(),
            webhook: CustomResourceDefinition::of(&crd).spec().conversion().webhook().to_value(),
        }
    }

    pub fn version(&self, name: &str) -> Option<&Version> {
        self.versions.iter().find(|version| version.kind.version == name)
    }

    /// An established definition has at least one version.
    pub fn storage(&self) -> &Version {
        self.versions.iter().find(|version| version.is_storage).unwrap_or(&self.versions[0])
    }

    pub fn served(&self) -> impl Iterator<Item = Served> {
        self.versions.iter().filter(|version| version.is_served).map(|version| Served::stored(version.kind))
    }
}

impl Version {
    /// The `openAPIV3Schema`, as the CRD has it.
    pub fn document(&self) -> Value {
        let crd: Value = serde_json::from_slice(&self.source.0).unwrap_or_default();
        CustomResourceDefinition::of(&crd)
            .spec()
            .versions()
            .get(self.source.1)
            .unwrap_or_default()
            .schema()
            .open_api_v3_schema()
            .to_value()
    }

    /// Compiled on first use. It was checked when the CRD was written.
    pub fn schema(&self) -> &Schema {
        self.schema.get_or_init(|| Schema::of_resource(&self.document(), "", &mut FieldErrors::default()))
    }
}
