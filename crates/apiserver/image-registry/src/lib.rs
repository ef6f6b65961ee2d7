//! The built-in image registry.

mod catalog;
mod error;
mod files;

pub use catalog::Catalog;
pub use error::Error;

/// Runs `work` on a thread that may block.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    let contained = move || stdx::contain::run(stdx::contain::Unit::Request, work);
    tokio::task::spawn_blocking(contained).await.map_err(Error::internal)?.map_err(Error::internal)?
}
