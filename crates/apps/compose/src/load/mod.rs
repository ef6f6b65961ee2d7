//! Reads the files of a project into one model, as `docker compose config` does.
//!
//! Each file is interpolated and brought into the long syntax. Its `include` and `extends` are resolved, and it is then
//! merged over the earlier files.

mod document;
mod long_syntax;
mod merge;
pub(super) mod variables;

use super::extensions;
use super::fields::{Fields, label};
use anyhow::{Context, Result, bail, ensure};
use cli_support::manifests::decode;
use document::Document;
pub(super) use long_syntax::{Base, DEFAULT_CONTEXT, is_remote};
use objects::{Value, ValueExt, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use variables::Variables;

/// Both in the order of preference.
const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];
const NESTING_MAX: usize = 32;
/// Files that include each other twice double the work at each level.
const READS_MAX: usize = 2_000;

/// Where a project is, and what the flags add to it.
#[derive(Clone, Default)]
pub struct Source {
    /// A directory, or a file. The first file of its directory's project stands for that project.
    pub path: PathBuf,
    /// In place of those that `path` implies.
    pub files: Vec<PathBuf>,
    /// In place of `.env`.
    pub env_files: Vec<PathBuf>,
    /// `.env` is not read, even without `env_files`.
    pub skips_default_env_file: bool,
    /// In place of the name in the files.
    pub name: Option<String>,
    pub environment: Variables,
    /// These variables take precedence over all others.
    pub overrides: BTreeMap<String, String>,
    /// These take precedence only over `.env`.
    pub defaults: BTreeMap<String, String>,
}

/// A project whose files are found, and not yet read.
pub struct Located {
    pub name: String,
    pub namespace: String,
    pub directory: PathBuf,
    /// Empty for a lone Dockerfile.
    files: Vec<PathBuf>,
    dockerfile: PathBuf,
    variables: Variables,
}

#[derive(Clone)]
pub struct Model {
    /// As Docker writes it.
    pub name: String,
    pub namespace: String,
    pub(crate) directory: PathBuf,
    pub(crate) files: Vec<PathBuf>,
    pub(crate) variables: Variables,
    /// Relative paths start at `directory`.
    pub(crate) document: Value,
    /// The image that has the files of each of these directories.
    pub(crate) directory_images: BTreeMap<String, String>,
}

struct Loader {
    project: PathBuf,
    read: Vec<PathBuf>,
}

/// The values of the environment take precedence.
fn add_env_files(variables: &mut Variables, files: &[PathBuf]) -> Result<()> {
    let mut found = BTreeMap::new();
    for file in files {
        let text = std::fs::read(file).map_err(Into::into).and_then(|bytes| decode(&bytes));
        text.and_then(|text| variables.read_file(&text, &mut found)).with_context(|| file.display().to_string())?;
    }
    found.append(&mut variables.values);
    variables.values = found;
    Ok(())
}

fn first_of(directory: &Path, names: &[&str]) -> Vec<PathBuf> {
    Vec::from_iter(names.iter().map(|name| directory.join(name)).find(|file| file.is_file()))
}

/// The files that `docker compose` would read in a directory.
fn discover(directory: &Path, variables: &Variables) -> Vec<PathBuf> {
    let set = |name: &str| variables.values.get(name).map(String::as_str).filter(|text| !text.is_empty());
    if let Some(list) = set("COMPOSE_FILE") {
        return list.split(set("COMPOSE_PATH_SEPARATOR").unwrap_or(":")).map(|name| directory.join(name)).collect();
    }
    let mut files = first_of(directory, &FILES);
    if !files.is_empty() {
        files.extend(first_of(directory, &OVERRIDES));
    }
    files
}

pub fn is_project(directory: &Path) -> bool {
    let mut variables = Variables::of_process();
    // `Model::read` reports the error, if this is a project.
    drop(add_env_files(&mut variables, &first_of(directory, &[".env"])));
    !first_of(directory, &FILES).is_empty()
        || discover(directory, &variables).iter().any(|file| file.starts_with(directory) && file.is_file())
}

fn project_name(files: &[PathBuf], directory: &Path, variables: &Variables) -> Result<String> {
    if let Some(name) = variables.values.get("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty()) {
        return Ok(name.clone());
    }
    for file in files.iter().rev() {
        let mut name = Document::read(file)?.value.at("name").clone();
        variables.clone().expand_all(&mut name, "name")?;
        if let Some(name) = super::fields::scalar(&name).filter(|name| !name.is_empty()) {
            return Ok(name);
        }
    }
    Ok(directory.file_name().unwrap_or_default().to_string_lossy().into())
}

/// The variables that a file sets.
pub fn read_env_file(file: &Path) -> Result<BTreeMap<String, String>> {
    let (text, mut found) = (std::fs::read(file).map_err(Into::into).and_then(|bytes| decode(&bytes)), BTreeMap::new());
    text.and_then(|text| Variables::of_process().read_file(&text, &mut found))
        .with_context(|| file.display().to_string())?;
    Ok(found)
}

/// A name without a Latin letter would lose all that distinguishes it.
fn namespace_of(name: &str) -> String {
    if name.is_ascii() || name.contains(|letter: char| letter.is_ascii_alphabetic()) {
        return label(name);
    }
    format!("{}-{:.8}", label(name), oci::Digest::of(name.as_bytes()).hex())
}

impl Located {
    pub fn of(source: &Source) -> Result<Located> {
        let absolute = |path: &PathBuf| anyhow::Ok(long_syntax::cleaned(&std::path::absolute(path)?));
        let mut files = source.files.iter().map(absolute).collect::<Result<Vec<_>>>()?;
        let path = files.first().cloned().map_or_else(|| absolute(&source.path), Ok)?;
        let start = if path.is_dir() { &path } else { path.parent().unwrap_or(&path) };
        let reads_default = source.env_files.is_empty() && !source.skips_default_env_file;
        let default_file = |directory: &Path| if reads_default { first_of(directory, &[".env"]) } else { Vec::new() };
        let mut variables = source.environment.clone();
        variables.values.extend(source.overrides.clone());
        add_env_files(&mut variables, &source.env_files)?;
        for (name, value) in &source.defaults {
            variables.values.entry(name.clone()).or_insert_with(|| value.clone());
        }
        add_env_files(&mut variables, &default_file(start))?;
        if files.is_empty() {
            files = discover(start, &variables);
            if !path.is_dir() && files.first() != Some(&path) {
                files = vec![path.clone()];
            }
        }
        let directory = long_syntax::cleaned(files.first().and_then(|file| file.parent()).unwrap_or(start));
        add_env_files(&mut variables, &default_file(&directory))?;
        let written = source.name.clone().map_or_else(|| project_name(&files, &directory, &variables), Ok)?;
        let name = written
            .to_lowercase()
            .replace(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter), "");
        let name = name.trim_start_matches(['-', '_']).to_string();
        variables.values.insert("COMPOSE_PROJECT_NAME".into(), name.clone());
        Ok(Located { name, namespace: namespace_of(&written), directory, files, dockerfile: PathBuf::new(), variables })
    }

    /// A project of one service, which is named after the directory of its Dockerfile.
    pub fn of_dockerfile(file: &Path) -> Result<Located> {
        let dockerfile = long_syntax::cleaned(&std::path::absolute(file)?);
        let directory = dockerfile.parent().unwrap_or(&dockerfile).to_path_buf();
        let written = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let (name, namespace, variables) = (label(&written), namespace_of(&written), Variables::of_process());
        Ok(Located { name, namespace, directory, files: Vec::new(), dockerfile, variables })
    }

    /// The first file, and one of its keys as it is written. That must be a mapping.
    pub(crate) fn top_level(&self, key: &str) -> Result<Option<(PathBuf, Value)>> {
        let Some(file) = self.files.first() else { return Ok(None) };
        let Some(value) = Document::read(file)?.value.get(key).cloned() else { return Ok(None) };
        ensure!(value.is_object(), "{key}: must be a mapping");
        Ok(Some((file.clone(), value)))
    }

    pub fn is_dockerfile(&self) -> bool {
        !self.dockerfile.as_os_str().is_empty()
    }

    /// The namespace that Balsa 0.5 gave to the project, if that was another.
    pub fn earlier_namespace(&self) -> Option<String> {
        let directory = self.directory.file_name()?.to_string_lossy();
        Some(label(&directory))
            .filter(|earlier| *earlier != self.namespace && namespace_of(&directory) == self.namespace)
    }

    pub fn load(self) -> Result<Model> {
        let is_dockerfile = self.is_dockerfile();
        let Located { name, namespace, directory, files, dockerfile, mut variables } = self;
        let mut loader = Loader { project: directory.clone(), read: Vec::new() };
        let document = if is_dockerfile {
            let build = json!({"context": ".", "dockerfile": dockerfile.to_string_lossy()});
            json!({"services": {&name: {"build": build, "restart": "always"}}})
        } else {
            for file in files.iter().skip(1) {
                let has_own = Document::read(file)?.value.get(extensions::ENVIRONMENTS).is_some();
                ensure!(
                    !has_own,
                    "{}: {} belongs in the project's first file",
                    file.display(),
                    extensions::ENVIRONMENTS
                );
            }
            loader.merged(&files, &directory, &mut variables, 0)?
        };
        extensions::check(&document)?;
        let mut seen = BTreeSet::new();
        loader.read.retain(|file| seen.insert(file.clone()));
        let model = Model {
            name,
            namespace,
            directory,
            files: loader.read,
            variables,
            document,
            directory_images: BTreeMap::new(),
        };
        ensure!(
            model.services().next().is_some(),
            "it has neither a `kind` nor `services`, so it is not a manifest or a Compose file"
        );
        Ok(model)
    }
}

impl Model {
    /// `path` is that of a `Source`.
    pub fn read(path: &Path) -> Result<Model> {
        Model::read_with(path, Variables::of_process())
    }

    pub fn read_with(path: &Path, environment: Variables) -> Result<Model> {
        Located::of(&Source { path: path.into(), environment, ..Source::default() })?.load()
    }

    /// With a slash between them, which no name has.
    pub fn file_names(&self) -> String {
        let names =
            Vec::from_iter(self.files.iter().filter_map(|file| file.file_name()).map(|name| name.to_string_lossy()));
        if names.is_empty() { "Dockerfile".into() } else { names.join("/") }
    }

    /// Also those whose profiles are not enabled.
    pub fn services(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.document.at("services").as_object().into_iter().flatten()
    }

    pub(crate) fn service(&self, name: &str) -> &Value {
        self.document.get("services").and_then(|all| all.get(name)).unwrap_or(&Value::Null)
    }

    pub(crate) fn services_mut(&mut self) -> &mut objects::Map<String, Value> {
        self.document.object("services")
    }

    /// The variables that the files use and that have a value.
    pub fn used_variables(&self) -> &BTreeSet<String> {
        &self.variables.used
    }

    /// The variables that these services, or the rest of the files, use without a value or a default.
    pub fn unset_variables(&self, services: &BTreeSet<String>) -> BTreeSet<String> {
        let used = self
            .variables
            .unset_by_service
            .iter()
            .filter(|(service, _)| service.is_empty() || services.contains(service));
        used.map(|(_, name)| name.clone()).collect()
    }
}

impl Loader {
    fn file(&mut self, file: &Path, directory: &Path, variables: &mut Variables) -> Result<Document> {
        ensure!(self.read.len() < READS_MAX, "include and extends read more than {READS_MAX} files");
        self.read.push(file.into());
        let mut document = Document::read(file)?;
        // Only the chosen environment is interpolated. An included project keeps its own.
        document.value.remove_at(extensions::ENVIRONMENTS);
        let base = Base { project: &self.project, directory };
        let expanded = variables.expand_all(&mut document.value, "");
        expanded
            .and_then(|()| long_syntax::expand(&mut document.value, base))
            .with_context(|| file.display().to_string())?;
        Ok(document)
    }

    fn merged(
        &mut self,
        files: &[PathBuf],
        directory: &Path,
        variables: &mut Variables,
        depth: usize,
    ) -> Result<Value> {
        ensure!(depth < NESTING_MAX, "include: the files include each other");
        let mut all = json!({});
        for file in files {
            let mut document = self.file(file, directory, variables)?;
            let mut included = json!({});
            for entry in Fields::of("", json!({"include": document.value.remove_at("include")})).list("include") {
                merge::merge(&mut included, self.included(entry, directory, variables, depth)?, &[]);
            }
            document.remove_replaced(&mut included, &[]);
            merge::merge(&mut included, document.value.take(), &[]);
            document.value = included;
            let mut own = document.value.clone();
            for (name, service) in own.object("services") {
                let extended = self.extended(&document, name, directory, variables, 0);
                *service = extended.with_context(|| format!("{}: services.{name}.extends", file.display()))?;
            }
            document.remove_replaced(&mut all, &[]);
            merge::merge(&mut all, own, &[]);
        }
        for service in all.object("services").values_mut() {
            merge::remove_duplicates(service);
            let Some(Value::Object(environment)) = service.get_mut("environment") else { continue };
            if depth == 0 {
                environment.remove(merge::AS_LIST);
            } else if !environment.contains_key(merge::AS_LIST) {
                continue;
            }
            for (name, value) in environment.iter_mut().filter(|(_, value)| value.is_null()) {
                *value = json!(variables.values.get(name));
                variables.used.extend(value.is_string().then(|| name.clone()));
            }
        }
        Ok(all)
    }

    fn included(&mut self, entry: Value, directory: &Path, variables: &mut Variables, depth: usize) -> Result<Value> {
        let mut fields = Fields::of("include.", if entry.is_object() { entry } else { json!({"path": entry}) });
        let [files, mut env_files, directories] = ["path", "env_file", "project_directory"].map(|key| {
            Vec::from_iter(fields.texts(key).iter().map(|path| long_syntax::cleaned(&directory.join(path))))
        });
        let own = directories.first().map(PathBuf::as_path).or(files.first().and_then(|file| file.parent()));
        let own = own.context("include: an entry has no path")?;
        if env_files.is_empty() {
            env_files = first_of(own, &[".env"]);
        }
        let mut scope = variables.clone();
        add_env_files(&mut scope, &env_files)?;
        let model = self.merged(&files, own, &mut scope, depth + 1)?;
        variables.unset.append(&mut scope.unset);
        variables.unset_by_service.append(&mut scope.unset_by_service);
        variables.used.append(&mut scope.used);
        variables.written.append(&mut scope.written);
        Ok(model)
    }

    fn extended(
        &mut self,
        document: &Document,
        name: &str,
        directory: &Path,
        variables: &mut Variables,
        depth: usize,
    ) -> Result<Value> {
        ensure!(depth < NESTING_MAX, "the services extend each other");
        let Some(mut service) = document.value.at("services").get(name).cloned() else {
            bail!("the service {name:?} is not defined");
        };
        let Some(extends) = service.remove_at("extends").filter(|extends| !extends.is_null()) else {
            return Ok(service);
        };
        let parent = extends.as_str().unwrap_or(extends.text("service"));
        let mut base = if let Some(file) = extends.at("file").as_str() {
            let file = long_syntax::cleaned(&directory.join(file));
            let directory = file.parent().unwrap_or(directory);
            let other = self.file(&file, directory, variables)?;
            self.extended(&other, parent, directory, variables, depth + 1)?
        } else {
            self.extended(document, parent, directory, variables, depth + 1)?
        };
        let inherited = variables.unset_by_service.iter().filter(|(service, _)| service == parent);
        let inherited = Vec::from_iter(inherited.map(|(_, variable)| (String::new(), variable.clone())));
        variables.unset_by_service.extend(inherited);
        document.remove_replaced(&mut base, &["services", name]);
        merge::merge(&mut base, service, &["services", name]);
        Ok(base)
    }
}
