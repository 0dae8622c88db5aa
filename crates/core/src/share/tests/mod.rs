mod handouts;
mod model;
mod rules;
mod writes;

fn some_instant() -> std::time::Instant {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    std::time::Instant::now()
}
