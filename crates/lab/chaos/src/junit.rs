//! junit.xml: one test case for each invariant, one for the limits, and one for the evidence.

use crate::html::escape;
use crate::lines::Run;
use crate::verdict::Report;

pub fn document(report: &Report, run: &Run) -> String {
    let violations = |name: &str| {
        report.violations.iter().filter(|one| one.invariant == name).map(|one| one.what.clone()).collect::<Vec<_>>()
    };
    let checked = report.judged.iter().map(String::as_str).chain(["limits"]);
    let mut cases: Vec<(&str, &str, Vec<String>)> = checked.map(|name| (name, "failure", violations(name))).collect();
    cases.push(("conclusive", "error", report.inconclusive.clone()));
    let count = |of: &str| cases.iter().filter(|(_, element, problems)| *element == of && !problems.is_empty()).count();
    let suite = escape(&report.scenario);
    let case = |(name, element, problems): &(&str, &str, Vec<String>)| {
        let all = problems.iter().map(|problem| escape(problem)).collect::<Vec<_>>().join("\n");
        let result =
            problems.first().map(|first| format!("<{element} message=\"{}\">{all}</{element}>", escape(first)));
        format!("    <testcase classname=\"{suite}\" name=\"{name}\">{}</testcase>\n", result.unwrap_or_default())
    };
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  <testsuite name=\"{suite}\" tests=\"{}\" \
         failures=\"{}\" errors=\"{}\" time=\"{:.3}\">\n    <properties><property name=\"seed\" value=\"{}\"/></properties>\n\
         {}  </testsuite>\n</testsuites>\n",
        cases.len(),
        count("failure"),
        count("error"),
        run.over_us.saturating_sub(run.begun_us) as f64 / 1e6,
        report.seed,
        cases.iter().map(case).collect::<String>(),
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_exceeded_limit_is_one_failure() {
        let (report, run, _) = crate::application::tests::judged("1");
        let xml = super::document(&report, &run);
        assert!(xml.contains(r#"name="&lt;b&gt;&amp;""#) && xml.contains(r#"failures="1" errors="0""#), "{xml}");
        assert!(xml.contains(r#"name="limits"><failure message="limits.failedRequests: 2 of 100"#), "{xml}");
    }
}
