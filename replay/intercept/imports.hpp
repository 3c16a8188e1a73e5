// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replaces functions of shared libraries at run time, by editing the global offset tables of the loaded objects.
/// Unlike a replacement at link time, this does not affect a serving node and cannot conflict with the program's
/// definitions.

#include <initializer_list>
#include <span>

namespace lockstep {

struct Redirection {
  const char* symbol;
  void* replacement;
};

/// Returns the function that `symbol` resolves to. Returns null if the executable itself defines the symbol, because
/// calls to such a function cannot be redirected.
[[nodiscard]] void* find_import(const char* symbol);

/// Redirects the calls from all loaded objects, for the lifetime of the process. Calls inside one library usually do
/// not change. Returns false if a table is not writable. Not thread-safe, but other threads may call the functions.
bool redirect_imports(std::span<const Redirection> redirections);

/// Returns a Redirection of `symbol` to `function`, which receives the original function and then the arguments. The
/// replacement is null if find_import() fails. Use a different `instance` for each symbol that shares a function.
template <auto function, int instance = 0>
[[nodiscard]] Redirection wrapper(const char* symbol) {
  static void* original = nullptr;
  original = find_import(symbol);
  const auto bind = []<class R, class... Args>(R (*)(void*, Args...)) {
    return reinterpret_cast<void*>(+[](Args... args) { return function(original, args...); });
  };
  return {symbol, original != nullptr ? bind(function) : nullptr};
}

/// Redirects all of `wrappers`. Redirects none and returns false if a replacement is null.
bool wrap_imports(std::initializer_list<Redirection> wrappers);

}  // namespace lockstep
