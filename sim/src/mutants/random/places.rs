//! Finds all bugs that can be put into one file. This module performs no I/O.
//!
//! No bugs are injected into tests, constants or instrumentation: logging, metric registration, assertions, probes and fail
//! points. Macro arguments are not parsed, so they get no bugs either.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, Signature, Stmt};

use super::bug::{Bug, Change, Operator, hash};
use super::fences::is_fence;

/// The name suffixes of instrumentation modules.
const WATCHING_MODULES: [&str; 6] =
    ["invariants", "metrics", "gauges", "observation", "reload", "comparison"];
/// The name prefixes of instrumentation functions and macros.
const WATCHING_CALLS: [&str; 10] = [
    "assert",
    "check_invariants",
    "debug_assert",
    "observe",
    "sometimes",
    "register_collector",
    "compare_with_log",
    "show_pending",
    "show_if_idle",
    "show_derived",
];
/// The macros that log, or that end the process over a broken invariant.
const REPORTING_MACROS: [&str; 7] = ["trace", "debug", "info", "warn", "error", "panic", "unreachable"];
/// Pieces of statements and signatures that register metrics or check invariants.
const WATCHING_CODE: [&str; 4] = ["registry.register", "metrics.register", "&mut Registry", "invariants::"];
/// The beginnings of statements and signatures that serve only the simulator's checks.
const HOOKS: [&str; 4] =
    ["stall::inspect(", "watched_task.due_", "pending.show(", "fn compare(&self, loaded:"];
/// The macros in conditions whose value depends on the build.
const BUILD_SWITCHES: [&str; 3] = ["cfg!", "buggify!", "fail_point!"];

/// The result of reading a file.
#[derive(Default)]
pub struct Places {
    pub bugs: Vec<Bug>,
    /// The removal of each comparison that looks like a fence.
    pub fences: Vec<Bug>,
    /// The declared modules whose files may have bugs too.
    pub modules: Vec<String>,
}

/// Reads the text of a file.
pub fn find(file: &str, text: &str) -> syn::Result<Places> {
    let syntax = syn::parse_file(text)?;
    let mut loggers = Loggers::default();
    loggers.visit_file(&syntax);
    let mut finder =
        Finder { file, text, loggers, function: None, repeats: BTreeMap::new(), places: Places::default() };
    finder.visit_file(&syntax);
    Ok(finder.places)
}

/// The functions of a file that only log: those named `log_…` or `warn_…` that await, change and return nothing.
#[derive(Default)]
struct Loggers(BTreeSet<String>);

impl Visit<'_> for Loggers {
    fn visit_signature(&mut self, signature: &Signature) {
        let name = signature.ident.to_string();
        if name.starts_with("log_") || name.starts_with("warn_") {
            let code = signature.span().source_text().unwrap_or_default();
            if !["async ", "&mut ", "->"].iter().any(|piece| code.contains(piece)) {
                self.0.insert(name);
            }
        }
    }
}

struct Function {
    name: String,
    lines: RangeInclusive<usize>,
}

struct Finder<'a> {
    file: &'a str,
    text: &'a str,
    loggers: Loggers,
    /// The function around the visited code.
    function: Option<Function>,
    /// The number of bugs with the same description so far, which tells their ids apart.
    repeats: BTreeMap<String, usize>,
    places: Places,
}

impl Finder<'_> {
    fn add(&mut self, span: Span, change: Change) {
        let bug = self.bug(span, &change.to_string(), change);
        self.places.bugs.extend(bug);
    }

    fn add_fence(&mut self, comparison: &syn::ExprBinary) {
        let holds_if_equal = match comparison.op {
            BinOp::Eq(_) | BinOp::Le(_) | BinOp::Ge(_) => true,
            BinOp::Ne(_) | BinOp::Lt(_) | BinOp::Gt(_) => false,
            _ => return,
        };
        let operands = [&comparison.left, &comparison.right].map(|side| &self.text[side.span().byte_range()]);
        if is_fence(operands) {
            let removal = self.bug(comparison.span(), "fence", Change::Constant(holds_if_equal));
            self.places.fences.extend(removal);
        }
    }

    /// Returns the bug at this place, if it can have one. `kind` tells the bugs of one place apart.
    fn bug(&mut self, span: Span, kind: &str, change: Change) -> Option<Bug> {
        let function = self.function.as_ref()?;
        if self.contains(span, &BUILD_SWITCHES) {
            return None;
        }

        let words: Vec<_> = self.text[span.byte_range()].split_whitespace().collect();
        let description = format!("{} {} {kind} {}", self.file, function.name, words.concat());
        let repeats = self.repeats.entry(description.clone()).or_default();
        *repeats += 1;
        Some(Bug {
            id: format!("{}-{:08x}", function.name, hash(&format!("{description} {repeats}")) as u32),
            file: self.file.to_owned(),
            bytes: span.byte_range(),
            lines: span.start().line..=span.end().line,
            function_lines: function.lines.clone(),
            code: words.join(" "),
            change,
        })
    }

    fn contains(&self, span: Span, pieces: &[&str]) -> bool {
        let code = &self.text[span.byte_range()];
        pieces.iter().any(|piece| code.contains(piece))
    }

    fn function(&mut self, attributes: &[Attribute], signature: &Signature, body: &Block) {
        let name = signature.ident.to_string();
        let watches = self.is_watching_call(&name) || self.contains(signature.span(), &WATCHING_CODE);
        if watches
            || self.is_hook(signature.span())
            || is_conditional(attributes)
            || signature.constness.is_some()
        {
            return;
        }

        let lines = signature.ident.span().start().line..=body.brace_token.span.close().end().line;
        let outer = self.function.replace(Function { name, lines });
        self.visit_block(body);
        self.function = outer;
    }

    /// Adds a bug for each of these values of a condition, and then the bugs within the condition.
    fn condition(&mut self, condition: &Expr, values: &[bool]) {
        if !binds_names(condition) && !matches!(condition, Expr::Lit(_)) {
            for value in values {
                self.add(condition.span(), Change::Constant(*value));
            }
        }
        visit::visit_expr(self, condition);
    }

    fn is_hook(&self, span: Span) -> bool {
        let code = self.text[span.byte_range()].trim_start_matches("self.");
        HOOKS.iter().any(|start| code.starts_with(start))
    }

    fn is_watching_call(&self, name: &str) -> bool {
        WATCHING_CALLS.iter().any(|start| name.starts_with(start)) || self.loggers.0.contains(name)
    }

    fn is_watching_macro(&self, call: &syn::Macro) -> bool {
        let name = last_name(&call.path);
        self.is_watching_call(&name) || REPORTING_MACROS.contains(&name.as_str())
    }

    fn is_watching_block(&self, block: &Block) -> bool {
        block.stmts.iter().all(|statement| match statement {
            Stmt::Macro(statement) => self.is_watching_macro(&statement.mac),
            Stmt::Expr(expr, _) => self.is_watching(expr),
            Stmt::Local(_) | Stmt::Item(_) => false,
        })
    }

    /// Returns whether an expression is only instrumentation, or a condition for instrumentation.
    fn is_watching(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Macro(call) => self.is_watching_macro(&call.mac),
            Expr::Call(call) => self.is_watching_call(&callee(call)),
            Expr::MethodCall(call) => self.is_watching_call(&call.method.to_string()),
            Expr::Block(inner) => self.is_watching_block(&inner.block),
            Expr::ForLoop(each) => self.is_watching_block(&each.body),
            Expr::Match(choice) => choice.arms.iter().all(|arm| self.is_watching(&arm.body)),
            Expr::If(choice) => {
                self.is_watching_block(&choice.then_branch)
                    && choice.else_branch.as_ref().is_none_or(|(_, other)| self.is_watching(other))
            }
            _ => false,
        }
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_item(&mut self, item: &syn::Item) {
        match item {
            syn::Item::Fn(function) => self.function(&function.attrs, &function.sig, &function.block),
            syn::Item::Impl(block) if !is_conditional(&block.attrs) => self.visit_item_impl(block),
            syn::Item::Trait(block) if !is_conditional(&block.attrs) => self.visit_item_trait(block),
            syn::Item::Mod(module) if !is_conditional(&module.attrs) => self.visit_item_mod(module),
            _ => {}
        }
    }

    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        let name = module.ident.to_string();
        if WATCHING_MODULES.iter().any(|end| name.ends_with(end)) {
            return;
        }
        if module.content.is_none() {
            self.places.modules.push(name);
        }
        visit::visit_item_mod(self, module);
    }

    fn visit_impl_item(&mut self, item: &syn::ImplItem) {
        if let syn::ImplItem::Fn(function) = item {
            self.function(&function.attrs, &function.sig, &function.block);
        }
    }

    fn visit_trait_item(&mut self, item: &syn::TraitItem) {
        if let syn::TraitItem::Fn(syn::TraitItemFn { attrs, sig, default: Some(body), .. }) = item {
            self.function(attrs, sig, body);
        }
    }

    // The expressions within types are constant.
    fn visit_type(&mut self, _: &syn::Type) {}

    fn visit_generic_argument(&mut self, _: &syn::GenericArgument) {}

    fn visit_stmt(&mut self, statement: &Stmt) {
        let span = statement.span();
        if self.text[span.byte_range()].starts_with("#[cfg(") || self.is_hook(span) {
            return;
        }
        match statement {
            Stmt::Expr(expr, Some(_)) if can_be_dropped(expr) => {
                if !self.is_watching(expr) && !self.contains(span, &WATCHING_CODE) {
                    self.add(span, Change::Dropped);
                    self.visit_expr(expr);
                }
            }
            _ => visit::visit_stmt(self, statement),
        }
    }

    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            _ if self.is_watching(expr) => {}
            Expr::Const(_) => {}
            Expr::Repeat(array) => self.visit_expr(&array.expr),
            Expr::Binary(syn::ExprBinary { op: BinOp::Eq(_) | BinOp::Ne(_), .. }) => {
                self.condition(expr, &[true, false]);
            }
            _ => visit::visit_expr(self, expr),
        }
    }

    fn visit_expr_if(&mut self, choice: &syn::ExprIf) {
        if !self.contains(choice.cond.span(), &BUILD_SWITCHES) {
            self.condition(&choice.cond, &[true, false]);
            self.visit_block(&choice.then_branch);
        }
        if let Some((_, other)) = &choice.else_branch {
            self.visit_expr(other);
        }
    }

    fn visit_expr_while(&mut self, repeat: &syn::ExprWhile) {
        // An endless loop would be a trivial bug.
        self.condition(&repeat.cond, &[false]);
        self.visit_block(&repeat.body);
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        if is_conditional(&arm.attrs) {
            return;
        }
        if let syn::Pat::Guard(syn::PatGuard { guard, .. }) = &arm.pat {
            if self.contains(guard.span(), &BUILD_SWITCHES) {
                return;
            }
            self.condition(guard, &[true, false]);
        }
        self.visit_expr(&arm.body);
    }

    fn visit_expr_binary(&mut self, binary: &syn::ExprBinary) {
        self.add_fence(binary);
        let (from, to) = match binary.op {
            BinOp::Lt(_) => (Operator::LT, Operator::LE),
            BinOp::Le(_) => (Operator::LE, Operator::LT),
            BinOp::Gt(_) => (Operator::GT, Operator::GE),
            BinOp::Ge(_) => (Operator::GE, Operator::GT),
            BinOp::And(_) | BinOp::Or(_) => {
                // With this value, an operand acts as if it had been forgotten.
                let neutral = matches!(binary.op, BinOp::And(_));
                self.condition(&binary.left, &[neutral]);
                return self.condition(&binary.right, &[neutral]);
            }
            _ => return visit::visit_expr_binary(self, binary),
        };
        self.add(binary.span(), Change::Boundary { at: binary.op.span().byte_range().start, from, to });
        visit::visit_expr_binary(self, binary);
    }
}

/// Whether an item is only in some builds. The crates may not ask for the simulator's build, so these are those of tests.
fn is_conditional(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("cfg") || attribute.path().is_ident("test"))
}

/// Whether a condition has a `let`, and so cannot be replaced as a whole.
fn binds_names(condition: &Expr) -> bool {
    match condition {
        Expr::Let(_) => true,
        Expr::Binary(chain) => binds_names(&chain.left) || binds_names(&chain.right),
        _ => false,
    }
}

/// Whether the code around this statement is likely to compile without it.
fn can_be_dropped(expr: &Expr) -> bool {
    match expr {
        Expr::Call(call) => callee(call) != "drop",
        Expr::MethodCall(_) | Expr::Assign(_) | Expr::Binary(_) | Expr::Await(_) | Expr::Try(_) => true,
        _ => false,
    }
}

fn callee(call: &syn::ExprCall) -> String {
    match &*call.func {
        Expr::Path(function) => last_name(&function.path),
        _ => String::new(),
    }
}

fn last_name(path: &syn::Path) -> String {
    path.segments.last().map(|segment| segment.ident.to_string()).unwrap_or_default()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub const FILE: &str = "crates/core/src/a.rs";

    pub fn bugs(text: &str) -> Vec<Bug> {
        find(FILE, text).unwrap().bugs
    }

    #[test]
    fn conditions_comparisons_and_statements_get_bugs() {
        let bugs = bugs("impl A { fn f() { if a < b && c == d { n += 1; return; } let e = x != y; } }");
        let found: Vec<_> = bugs.iter().map(|bug| format!("{}: {}", bug.code, bug.change)).collect();
        let expected = [
            "a < b && c == d: always true",
            "a < b && c == d: always false",
            "a < b: always true",
            "a < b: `<=` for `<`",
            "c == d: always true",
            "n += 1;: dropped",
            "x != y: always true",
            "x != y: always false",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn tests_constants_and_watching_code_get_none() {
        for text in [
            "#[cfg(test)] mod tests { fn f() { g(); } }",
            "impl A { #[cfg(test)] fn f() { g(); } const B: bool = 1 < 2; }",
            "fn f() { #[cfg(test)] g(); }",
            "const fn f() -> bool { a < b }",
            "fn f() { stall::inspect(|| a < b); self.watched_task.due_at(a); }",
            "impl A { pub fn compare(&self, loaded: &A) { g(); } }",
            "fn f() { const A: bool = 1 < 2; let a = [const { 1 < 2 }; (1 < 2) as usize]; }",
            "fn f() { if a < b { tracing::warn!(\"x\"); } else { sometimes!(\"y\"); } assert!(a < b); }",
            "fn f() { log_it(a < b); } fn log_it(a: bool) { if a { return; } info!(\"x\"); }",
            "fn f() { self.assert_sound(); self.observe(|| a < b); registry.register(a); }",
            "fn f() { if buggify!(\"x\") { g(); } if cfg!(debug_assertions) { g(); } }",
        ] {
            assert_eq!(bugs(text), [], "{text}");
        }
        assert_eq!(find(FILE, "mod a; mod invariants; #[cfg(test)] mod b;").unwrap().modules, ["a"]);
    }

    #[test]
    fn an_id_is_unique_and_outlasts_changes_around_its_code() {
        let ids = |text| bugs(text).into_iter().map(|bug| bug.id).collect::<Vec<_>>();
        let before = ids("fn f() { a.g(); a.g(); }");
        assert_ne!(before[0], before[1]);
        assert_eq!(ids("\nfn f() { h(); a\n.g(); a.g(); }")[1..], before);
    }
}
