//! Why a container has not been started.

pub(crate) enum NotStarted {
    /// This is no failure, and causes no back-off. The task is woken when the wait is over.
    Waiting(Wait),
    Failed(Reason, String),
}

#[derive(Debug)]
pub(crate) enum Wait {
    ImagePull,
    /// A CSI driver has not published a volume yet.
    CsiVolume,
    /// The volume of a claim is not available yet.
    Claim,
    /// The container is the placeholder of a volume copy, and never starts.
    VolumeCopy,
}

/// The reason in the container's `waiting` state.
#[derive(Clone, Copy)]
pub(crate) enum Reason {
    InvalidImageName,
    ImageInspect,
    ImageNeverPull,
    ImagePull,
    Config,
    Run,
}

impl NotStarted {
    pub(crate) fn config(message: String) -> NotStarted {
        NotStarted::Failed(Reason::Config, message)
    }
}

impl Reason {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Reason::InvalidImageName => "InvalidImageName",
            Reason::ImageInspect => "ImageInspectError",
            Reason::ImageNeverPull => "ErrImageNeverPull",
            Reason::ImagePull => "ErrImagePull",
            Reason::Config => "CreateContainerConfigError",
            Reason::Run => "RunContainerError",
        }
    }
}
