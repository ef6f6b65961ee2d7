//! `balsa version` and `balsa --version`.

use cli_support::output::Format;

pub(crate) const TEXT: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BALSA_COMMIT"), ")");

pub(crate) fn print(output: Format) {
    let (version, commit, level) = (env!("CARGO_PKG_VERSION"), env!("BALSA_COMMIT"), member::feature_level());
    match output {
        Format::Text => println!("balsa {TEXT}, feature level {level}"),
        Format::Json => println!("{}", objects::json!({"version": version, "commit": commit, "featureLevel": level})),
    }
}
