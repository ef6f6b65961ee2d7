//! Reduces a case to the steps and fields that a difference needs.

use crate::case::{Case, Edit, IDENTITY, Step, pointers};
use anyhow::Result;

/// The case up to the step `last`, without the earlier steps that have no effect.
pub(crate) fn up_to(case: &Case, last: usize) -> Case {
    let earlier = case.steps[..last].iter().filter(|step| step.has_effect());
    Case { steps: earlier.chain([&case.steps[last]]).cloned().collect(), ..case.clone() }
}

/// Removes steps, and then parts of bodies, for as long as the case `still_differs`. The last step stays.
pub(crate) async fn shrink(mut case: Case, mut still_differs: impl AsyncFnMut(&Case) -> Result<bool>) -> Result<Case> {
    let mut size = case.steps.len() / 2;
    while size > 0 {
        let mut end = case.steps.len() - 1;
        while end >= size {
            let mut smaller = case.clone();
            smaller.steps.drain(end - size..end);
            if still_differs(&smaller).await? {
                case = smaller;
            }
            end -= size;
        }
        size /= 2;
    }
    for step in 0..case.steps.len() {
        let mut position = 0;
        while let Some(smaller) = without_part(&case, step, position) {
            if still_differs(&smaller).await? {
                case = smaller;
            } else {
                position += 1;
            }
        }
    }
    Ok(case)
}

fn without_part(case: &Case, step: usize, position: usize) -> Option<Case> {
    let mut smaller = case.clone();
    let Step::Request(request) = &mut smaller.steps[step] else { return None };
    let is_optional = |pointer: &String| !IDENTITY.contains(&pointer.as_str());
    Edit::Remove(pointers(&request.body).into_iter().filter(is_optional).nth(position)?).apply(&mut request.body);
    Some(smaller)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::case::Request;
    use objects::json;

    #[tokio::test]
    async fn only_what_the_difference_needs_is_left() {
        let post = |body| Step::from(Request::new("POST", "/x", body));
        let mut steps = Vec::from_iter((0..12).map(Step::Sleep));
        steps[3] = post(json!({"a": 1, "b": {"c": ["other", "culprit"], "d": 2}}));
        let differs = async |case: &Case| {
            Ok(json!(case.steps).to_string().contains("culprit") && case.steps.contains(&Step::Sleep(7)))
        };
        let shrunk = shrink(up_to(&Case { steps, ..Case::default() }, 9), differs).await.unwrap();
        assert_eq!(shrunk.steps, [post(json!({"b": {"c": ["culprit"]}})), Step::Sleep(7), Step::Sleep(9)]);
    }
}
