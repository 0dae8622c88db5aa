# shellcheck shell=bash
# Flags of rustc for builds whose tests run about as long as the compiler does.
#
# Most of an optimised build's time goes into LLVM's long pipeline and its optimising code generator, but most of its speed comes from
# inlining small functions and keeping their values in registers. These flags add only those passes to `opt-level=0`.
# LLVM inlines only within a codegen unit, so there must be one per crate. That rules out incremental builds.
LIGHT_OPTIMISATION='-Ccodegen-units=1'
LIGHT_OPTIMISATION+=' -Cpasses=function(sroa),cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce'
LIGHT_OPTIMISATION+=' -Cllvm-args=-inline-threshold=30 -Cllvm-args=-inlinehint-threshold=100'
