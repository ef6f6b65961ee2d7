//! What a step needs from outside: a webhook's response, a signature, or the owner of a token.
//!
//! The step stops, the caller makes the calls, and the step runs again from the start with the responses.

use objects::{Status, Value};

#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// Sends a review to a `clientConfig`. The caller adds `request.uid`, and returns the `response`.
    Webhook { config: Value, timeout_s: u64, review: Value },
    /// Returns the token with these claims.
    Sign(Value),
    /// Returns the `status` of a TokenReview.
    Authenticate { token: String, audiences: Vec<String> },
}

#[derive(Debug)]
pub enum Stop {
    Fail(Status),
    /// These calls can be made at the same time.
    Call(Vec<Call>),
}

impl From<Status> for Stop {
    fn from(status: Status) -> Stop {
        Stop::Fail(status)
    }
}

/// Kept by input, so that a write that loses a race does not repeat its calls.
#[derive(Clone, Debug, Default)]
pub struct Responses(Vec<(Call, Result<Value, String>)>);

impl Responses {
    pub fn add(&mut self, call: Call, response: Result<Value, String>) {
        self.0.push((call, response));
    }

    pub(crate) fn find(&self, call: &Call) -> Option<&Result<Value, String>> {
        self.0.iter().find(|(made, _)| made == call).map(|(_, response)| response)
    }

    pub(crate) fn get(&self, call: Call) -> Result<&Result<Value, String>, Stop> {
        self.find(&call).ok_or(Stop::Call(vec![call]))
    }
}
