// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replaces functions of shared libraries at run time, by editing the global offset tables of the loaded objects.
/// Unlike a replacement at link time, this does not affect a serving node and cannot conflict with the program's
/// definitions.

#include <initializer_list>
#include <span>
#include <string_view>
#include <vector>

namespace lockstep {

struct Redirection {
  const char* symbol;
  void* replacement;
};

/// Returns the function that `symbol` resolves to. Returns null if the executable itself defines the symbol, because
/// calls to such a function cannot be redirected.
[[nodiscard]] void* find_import(const char* symbol);

/// Returns the symbols that the loaded objects import, with duplicates. Omits each object whose path contains
/// one of `omitted_libraries`.
[[nodiscard]] std::vector<std::string_view> imported_symbols(std::span<const std::string_view> omitted_libraries);

/// Makes the executable and all loaded libraries call each `replacement` instead of its `symbol`, until the process
/// ends. A library's calls to its own functions are usually not affected. Returns false if a global offset table is not
/// writable. Not thread-safe, but other threads may call the redirected functions meanwhile.
bool redirect_imports(std::span<const Redirection> redirections);

/// Prepares to wrap the library function `symbol`. Once redirected, a call to it runs `function(original, args...)`.
/// The result's `replacement` is null if find_import() fails. Each instantiation stores one original, so use a
/// different `instance` for each symbol that shares a `function`.
template <auto function, int instance = 0>
[[nodiscard]] Redirection wrapper(const char* symbol) {
  static void* original = nullptr;
  original = find_import(symbol);
  const auto bind = []<class R, class... Args>(R (*)(void*, Args...)) {
    return reinterpret_cast<void*>(+[](Args... args) { return function(original, args...); });
  };
  return {symbol, original != nullptr ? bind(function) : nullptr};
}

/// Like redirect_imports(), but changes nothing and returns false if any `replacement` is null.
bool wrap_imports(std::initializer_list<Redirection> wrappers);

}  // namespace lockstep
