// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides which imports, library functions and instructions can make a handler nondeterministic. Each function
/// returns the rule that its argument breaks, or null. Names are demangled. Thread-safe.

#include <string>
#include <string_view>

namespace lockstep::lint {

struct Rule {
  std::string_view name;
  std::string_view advice;
  bool only_in_user_code = false;  ///< Ignores uses inside libraries, where they do not affect results.
  bool is_gap = false;             ///< The rule reports code that lint cannot analyse, rather than a violation.
};

namespace rules {
inline constexpr Rule clock{"clock", "Replicas run a handler at different times. Use cx.now() or a timer."};
inline constexpr Rule entropy{"entropy", "The generator's state is not replicated. Use cx.random()."};
inline constexpr Rule environment{"environment",
                                  "The result depends on the host or process. Send the value in a message."};
inline constexpr Rule threads{"threads", "Thread scheduling differs on each run. Divide the work among actors."};
inline constexpr Rule io{"io", "I/O is not journaled, and every replay repeats it. Use cx.log() or a client."};
inline constexpr Rule libm{
    "libm", "The result depends on the CPU and the libm version. Pin libm, or use only arithmetic and sqrt()."};
inline constexpr Rule nan_sign{"float", "The sign of a computed NaN depends on the build. Compare with 0 instead."};
inline constexpr Rule unchecked_rounding{"float",
                                         "The result for NaN or out of range depends on the build. Cast the result of "
                                         "round(), rint() or logb(), which traps."};
inline constexpr Rule unknown_import{"import",
                                     "The symbol is not known to be deterministic. Avoid it, link its library "
                                     "statically, or add lockstep::allow_library() to the actor's exemptions."};
inline constexpr Rule instruction{"instruction", "The result of the instruction depends on the host."};
inline constexpr Rule fused{"instruction", "A fused multiply-add changes rounding. Compile with -ffp-contract=off."};
inline constexpr Rule x87{"instruction", "Other architectures have no x87 arithmetic. Avoid long double.", true};
inline constexpr Rule writable_static{
    "static", "The variable is not replicated, restored or rolled back. Make it const or a field of the actor."};
inline constexpr Rule hash_order{
    "hash-order", "The iteration order depends on the standard library. Use lockstep::HashMap or std::map."};
// Reports iteration over an unordered container. It applies only to user code, because the standard library itself
// iterates when it looks up a key in a small hash table.
inline constexpr Rule hash_iterator{hash_order.name, hash_order.advice, true};
inline constexpr Rule seeded_hash{"hash-order", "The iteration order differs in each process. Use absl::btree_map.",
                                  true};
inline constexpr Rule hash_value{"hash-order", "The hash value depends on the standard library. Use a fixed algorithm.",
                                 true};
inline constexpr Rule address_order{"address-order", "Addresses differ between processes. Use an ID or an index.",
                                    true};
inline constexpr Rule unstable_sort{
    "unstable-sort",
    "The order of ties depends on the standard library. Use a stable algorithm, such as std::stable_sort.", true};
inline constexpr Rule distribution{"distribution",
                                   "The algorithm depends on the standard library. Use cx.random_below().", true};
inline constexpr Rule compiler_text{"compiler-text", "The value depends on the compiler or build. Use a literal.",
                                    true};
inline constexpr Rule argument_order{
    "argument-order", "Evaluation order depends on the compiler. Draw each random number in its own statement."};

inline constexpr Rule indirect_call{
    "indirect-call", "The target of this call is unknown. It was checked only if handler code refers to it elsewhere.",
    true, true};
inline constexpr Rule no_debug_info{
    "no-debug-info", "Without debug information, the function was only partly checked. Compile it with -g.", true,
    true};
inline constexpr Rule no_source{"no-source", "The source file is unreadable. Run lint where the program was built.",
                                false, true};
}  // namespace rules

/// Returns the determinism rule that a handler breaks by using this symbol from a shared library. Returns null only for
/// symbols that are known to be deterministic.
[[nodiscard]] const Rule* import_rule(std::string_view symbol);
/// Classifies a template or inline function of the standard library.
[[nodiscard]] const Rule* function_rule(std::string_view function);
[[nodiscard]] const Rule* instruction_rule(std::string_view mnemonic);
/// Returns true for a writable variable that belongs to the compiler or to a deterministic library.
[[nodiscard]] bool is_library_variable(std::string_view symbol);

/// Returns true if `name` matches one of the space-separated shell `patterns`.
[[nodiscard]] bool matches(const std::string& name, std::string_view patterns);

/// Returns true if `code`, from an Exemption, selects the function or variable with this qualified name. `source` and
/// `object` are the paths of its source file and of its shared library. Either may be empty.
[[nodiscard]] bool selects(std::string_view code, const std::string& name, const std::string& source,
                           const std::string& object);

}  // namespace lockstep::lint
