//! Probes for the simulator: `sometimes!`, `buggify!`, `limit!`, `fail_point!` and `observe!`. They cost nothing in production.

/// Marks a rare code path as reached. A large simulation sweep fails if it never reaches the probe, unless the name begins with
/// `rare: `.
#[cfg(madsim)]
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {
        $crate::sim::probes::hit($name)
    };
}

/// Marks a rare code path as reached. A large simulation sweep fails if it never reaches the probe, unless the name begins with
/// `rare: `.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {{
        let _: &str = $name;
    }};
}

/// Returns whether to inject rare but legal behaviour here, such as a short read or a full queue. It is true only in simulation,
/// only for seeds that enable this point, and then with the given probability (0.05 by default).
#[cfg(madsim)]
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        $crate::sim::probes::buggify($name, None)
    };
    ($name:literal, $probability:expr) => {
        $crate::sim::probes::buggify($name, Some($probability))
    };
}

/// Returns whether to inject rare but legal behaviour here, such as a short read or a full queue. It is true only in simulation,
/// only for seeds that enable this point, and then with the given probability (0.05 by default).
#[cfg(not(madsim))]
#[macro_export]
macro_rules! buggify {
    ($name:literal $(, $probability:expr)?) => {{
        let _: &str = $name;
        $(let _: f64 = $probability;)?
        false
    }};
}

/// An internal limit: its usual value, or in some seeds one from the range `small`. A leak then exhausts it within a short run, and
/// the code at the limit runs too.
#[cfg(madsim)]
#[macro_export]
macro_rules! limit {
    ($name:literal, $usual:expr, $small:expr) => {
        $crate::sim::probes::limit($name, $usual, $small)
    };
}

/// An internal limit, which is small in some simulations. Always its usual value in production.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! limit {
    ($name:literal, $usual:expr, $small:expr) => {{
        let _: &str = $name;
        let usual: usize = $usual;
        let _: ::std::ops::Range<usize> = $small;
        usual
    }};
}

/// A fault injection point, where the simulator can delay or drop something as a busy machine or a network might. Returns `Some`
/// with a random delay if a fault is injected now.
#[cfg(madsim)]
#[macro_export]
macro_rules! fail_point {
    ($name:literal) => {
        $crate::sim::probes::fail_point($name)
    };
}

/// A fault injection point, where the simulator can delay or drop something. Always `None` in production.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! fail_point {
    ($name:literal) => {
        None::<::std::time::Duration>
    };
}

/// Reports a value to the simulator, which checks its invariants immediately. This does not affect the run.
#[cfg(madsim)]
#[macro_export]
macro_rules! observe {
    ($value:expr) => {
        $crate::sim::probes::observe(&$value)
    };
}

/// Shows a value to the simulator. Production does not evaluate the expression.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! observe {
    ($value:expr) => {
        if false {
            let _ = &$value;
        }
    };
}

#[cfg(test)]
mod tests {
    #[test]
    fn marks_do_nothing_where_there_is_no_world() {
        crate::sometimes!("no-world");
        assert!(!crate::buggify!("no-world"));
        assert!(!crate::buggify!("no-world", 1.0));
        assert_eq!(crate::fail_point!("no-world"), None);
        assert_eq!(crate::limit!("no-world", 64, 1..4), 64);
        crate::observe!(1);
    }
}
