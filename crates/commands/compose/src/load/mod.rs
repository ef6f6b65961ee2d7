//! Reads the files of a project into one model, as `docker compose config` does.
//!
//! Each file is interpolated and brought into the long syntax. Its `include` and `extends` are resolved, and it is then
//! merged over the earlier files.

mod document;
mod long_syntax;
mod merge;
pub(super) mod variables;

use super::fields::Fields;
use anyhow::{Context, Result, bail, ensure};
use cli_support::manifests::decode;
use document::Document;
pub(super) use long_syntax::{Base, DEFAULT_CONTEXT, is_remote};
use objects::{Value, ValueExt, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use variables::Variables;

/// Both in the order of preference.
const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];
const NESTING_MAX: usize = 32;
/// Files that include each other twice double the work at each level.
const READS_MAX: usize = 2_000;

pub struct Model {
    /// As Docker writes it.
    pub name: String,
    pub namespace: String,
    pub(super) directory: PathBuf,
    pub(super) files: Vec<PathBuf>,
    pub(super) variables: Variables,
    /// Relative paths start at `directory`.
    pub(super) document: Value,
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

impl Model {
    /// `source` is a directory, or a file. The first file of its directory's project stands for that project.
    pub fn read(source: &Path) -> Result<Model> {
        Model::read_with(source, Variables::of_process())
    }

    /// A project of one service, which is named after the directory of its Dockerfile.
    pub fn of_dockerfile(file: &Path) -> Result<Model> {
        let file = long_syntax::cleaned(&std::path::absolute(file)?);
        let directory = file.parent().unwrap_or(&file).to_path_buf();
        let name = super::fields::label(&directory.file_name().unwrap_or_default().to_string_lossy());
        let service = json!({"build": {"context": ".", "dockerfile": file.to_string_lossy()}, "restart": "always"});
        let (document, variables) = (json!({"services": {&name: service}}), Variables::of_process());
        Ok(Model { namespace: name.clone(), name, directory, files: Vec::new(), variables, document })
    }

    pub fn file_name(&self) -> String {
        let name = self.files.first().and_then(|file| file.file_name());
        name.map_or("Dockerfile".into(), |name| name.to_string_lossy().into())
    }

    pub fn read_with(source: &Path, mut variables: Variables) -> Result<Model> {
        let source = long_syntax::cleaned(&std::path::absolute(source)?);
        let start = if source.is_dir() { &source } else { source.parent().unwrap_or(&source) };
        add_env_files(&mut variables, &first_of(start, &[".env"]))?;
        let mut files = discover(start, &variables);
        if !source.is_dir() && files.first() != Some(&source) {
            files = vec![source.clone()];
        }
        let directory = long_syntax::cleaned(files.first().and_then(|file| file.parent()).unwrap_or(start));
        add_env_files(&mut variables, &first_of(&directory, &[".env"]))?;
        let written = project_name(&files, &directory, &variables)?;
        let name = written
            .to_lowercase()
            .replace(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter), "");
        let name = name.trim_start_matches(['-', '_']).to_string();
        variables.values.insert("COMPOSE_PROJECT_NAME".into(), name.clone());
        let mut loader = Loader { project: directory.clone(), read: Vec::new() };
        let document = loader.merged(&files, &directory, &mut variables, 0)?;
        ensure!(
            document.at("services").as_object().is_some_and(|services| !services.is_empty()),
            "it has neither a `kind` nor `services`, so it is not a manifest or a Compose file"
        );
        let mut seen = std::collections::BTreeSet::new();
        loader.read.retain(|file| seen.insert(file.clone()));
        Ok(Model {
            name,
            namespace: super::fields::label(&written),
            directory,
            files: loader.read,
            variables,
            document,
        })
    }
}

impl Loader {
    fn file(&mut self, file: &Path, directory: &Path, variables: &mut Variables) -> Result<Document> {
        ensure!(self.read.len() < READS_MAX, "include and extends read more than {READS_MAX} files");
        self.read.push(file.into());
        let mut document = Document::read(file)?;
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
        document.remove_replaced(&mut base, &["services", name]);
        merge::merge(&mut base, service, &["services", name]);
        Ok(base)
    }
}
