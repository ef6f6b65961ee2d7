//! Generates the typed views from `src/fields.txt` and `src/views/types.txt`.

use std::collections::{BTreeMap, BTreeSet};

const FIELDS: &str = include_str!("src/fields.txt");
const TYPES: &str = include_str!("src/views/types.txt");
/// The abbreviations that the general rule of `snake_case` would split.
const ABBREVIATIONS: [(&str, &str); 4] = [("IPs", "Ips"), ("CIDRs", "Cidrs"), ("URLs", "Urls"), ("APIV3", "ApiV3")];

#[derive(Clone, Copy)]
struct Field {
    name: &'static str,
    /// In the notation of `fields.txt`.
    ty: &'static str,
    omits_zero: bool,
}

#[derive(Default)]
struct Table {
    types: BTreeMap<&'static str, Vec<Field>>,
    roots: Vec<&'static str>,
    /// The type that is used in place of a type.
    replacements: BTreeMap<&'static str, &'static str>,
    /// The types that have a view.
    used: BTreeSet<&'static str>,
}

fn parse_field(text: &'static str) -> Option<Field> {
    let mut parts = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == ':').split(':');
    Some(Field { name: parts.next()?, ty: parts.next()?, omits_zero: parts.any(|fact| fact == "omit") })
}

fn snake_case(name: &str) -> String {
    if ["type", "continue"].contains(&name) {
        return format!("{name}_");
    }
    let name = name.trim_end_matches("DuringSchedulingIgnoredDuringExecution");
    let name = ABBREVIATIONS.iter().fold(name.to_string(), |name, (from, to)| name.replace(from, to));
    let (letters, mut snake) = (name.as_bytes(), String::new());
    for (i, letter) in letters.iter().enumerate() {
        let starts_word = i > 0
            && letter.is_ascii_uppercase()
            && (!letters[i - 1].is_ascii_uppercase() || letters.get(i + 1).is_some_and(u8::is_ascii_lowercase));
        if starts_word {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase().into());
    }
    snake
}

impl Table {
    fn read() -> Table {
        let mut table = Table::default();
        for line in FIELDS.lines().chain(TYPES.lines()) {
            match Vec::from_iter(line.split_whitespace())[..] {
                [] | ["#", ..] => {}
                ["view", ref names @ ..] => table.roots.extend(names),
                ["read", ref names @ .., "as", ty] => table.replacements.extend(names.iter().map(|name| (*name, ty))),
                [name, ref fields @ ..] => {
                    let known = table.types.entry(name).or_default();
                    for field in fields.iter().copied().filter_map(parse_field) {
                        known.retain(|other| other.name != field.name || field.name == "^");
                        known.push(field);
                    }
                }
            }
        }
        let mut pending = table.roots.clone();
        while let Some(name) = pending.pop() {
            if name.contains('.') && table.used.insert(name) {
                pending.extend(
                    table.fields(name).iter().map(|field| table.replaced(field.ty.trim_start_matches(['*', '%']))),
                );
            }
        }
        table
    }

    fn replaced(&self, ty: &'static str) -> &'static str {
        self.replacements.get(ty).unwrap_or(&ty)
    }

    /// It includes the fields of embedded types. Of two fields with one name, the first counts.
    fn fields(&self, name: &str) -> Vec<Field> {
        let own = self.types.get(name).unwrap_or_else(|| panic!("types.txt: the type {name} is not defined"));
        let mut all = Vec::from_iter(
            own.iter().flat_map(|field| if field.name == "^" { self.fields(field.ty) } else { vec![*field] }),
        );
        let mut names = BTreeSet::new();
        all.retain(|field| names.insert(field.name));
        all
    }

    /// A name that several groups use gets the group as a prefix, except in `core`.
    fn view_name(&self, ty: &str) -> String {
        let (group, name) = ty.split_once('.').expect("a type has a group");
        let is_shared = self.used.iter().filter(|other| other.ends_with(&ty[group.len()..])).count() > 1;
        if is_shared && group != "core" {
            format!("{}{}{name}", group[..1].to_uppercase(), &group[1..])
        } else {
            name.into()
        }
    }

    fn rust_type(&self, ty: &'static str) -> String {
        match self.replaced(ty) {
            "s" | "b" => "&'a str".into(),
            "?s" => "Option<&'a str>".into(),
            "i" => "Option<i64>".into(),
            "t" => "Option<bool>".into(),
            "T" | "M" => "Option<Timestamp>".into(),
            "Q" => "Amount<'a>".into(),
            "I" | "F" | "d" => "Json<'a>".into(),
            list if list.starts_with('*') => format!("List<'a, {}>", self.rust_type(&list[1..])),
            map if map.starts_with('%') => format!("Entries<'a, {}>", self.rust_type(&map[1..])),
            view if view.contains('.') => format!("{}<'a>", self.view_name(view)),
            enumeration => format!("{enumeration}<'a>"),
        }
    }

    /// A call of the macro `view`.
    fn view(&self, ty: &str) -> String {
        let fields = self.fields(ty);
        let is_object = ty != "meta.Object" && fields.iter().any(|field| field.name == "metadata");
        let mut code = format!("view!({}: {} {{\n", self.view_name(ty), if is_object { "Object" } else { "Json" });
        for field in fields {
            let rust_type = if field.ty == "t" && field.omits_zero { "bool".into() } else { self.rust_type(field.ty) };
            code += &format!("    {} {:?}: {rust_type},\n", snake_case(field.name), field.name);
        }
        code + "});\n"
    }
}

fn main() -> std::io::Result<()> {
    // The tables are part of this program, so Cargo also runs it when they change.
    println!("cargo::rerun-if-changed=build.rs");
    let table = Table::read();
    let directory = std::path::PathBuf::from(std::env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    std::fs::write(directory.join("views.rs"), String::from_iter(table.used.iter().map(|ty| table.view(ty))))
}
