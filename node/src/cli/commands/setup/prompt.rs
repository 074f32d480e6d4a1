//! Repetition of a question until its answer is usable.

use node_session::{error::CliError, terminal::output::print_stderr};

/// The failure of one attempt to get an answer.
pub enum PromptError {
    /// The answer is wrong, and another one may work.
    WrongAnswer(CliError),
    /// No other answer would help, as when the terminal is closed.
    Fatal(CliError),
}

impl From<CliError> for PromptError {
    fn from(error: CliError) -> Self {
        Self::WrongAnswer(error)
    }
}

/// Whether an answer declines what a question offers.
pub fn is_refusal(answer: &str) -> bool {
    ["none", "no", "n"].contains(&answer.to_lowercase().as_str())
}

/// Runs `attempt` until it succeeds, and prints each wrong answer's error. Without `is_typed` the answer came from
/// a flag, so it gets only one attempt.
pub async fn until_valid<T>(
    is_typed: bool,
    mut attempt: impl AsyncFnMut() -> Result<T, PromptError>,
) -> Result<T, CliError> {
    loop {
        match attempt().await {
            Ok(answer) => return Ok(answer),
            Err(PromptError::WrongAnswer(error)) if is_typed => {
                print_stderr(&format!("nuthatch: {error}\nTry again, or press Ctrl-C."))
            }
            Err(PromptError::WrongAnswer(error) | PromptError::Fatal(error)) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_wrong_typed_answer_is_asked_again() {
        let wrong: fn(CliError) -> PromptError = PromptError::WrongAnswer;
        for (is_typed, reject, expected) in
            [(true, wrong, Some(3)), (false, wrong, None), (true, PromptError::Fatal, None)]
        {
            let mut attempts = 0;
            let answer = until_valid(is_typed, async || {
                attempts += 1;
                if attempts < 3 { Err(reject(CliError::usage("mistyped"))) } else { Ok(attempts) }
            });
            assert_eq!(answer.await.ok(), expected);
            assert_eq!(attempts, expected.unwrap_or(1));
        }
    }
}
