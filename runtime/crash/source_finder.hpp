// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the source line of a trap or crash: the innermost line of the user's code in its call stack. Allocates memory
/// and reads files. Not thread-safe.

#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <string_view>

namespace lockstep {

class Symbolizer;

/// Returns true for a function that runs handlers. The frames beyond it, such as main(), are not the handler's.
[[nodiscard]] bool is_outside_handler(std::string_view function);

/// Returns the end of a message for a result of SourceFinder::find(), such as "; at FILE:LINE".
[[nodiscard]] std::string source_suffix(std::string_view source);

class SourceFinder {
 public:
  SourceFinder();
  ~SourceFinder();

  /// Returns a text as in TrapReport::source. `stack` has one code address per frame, innermost first.
  [[nodiscard]] std::string find(std::span<const std::uintptr_t> stack);
  /// Frees the debug information. find() reads it again only for an address that it has not seen.
  void release_debug_info();

 private:
  /// What is known about one code address.
  struct Site {
    std::string source = {};  ///< Empty unless the address is in the user's code.
    bool is_outside_handler = false;
    bool lacks_debug_info = false;  ///< The address may be in the user's code.
  };

  [[nodiscard]] const Site& site_at(std::uintptr_t address);

  std::unique_ptr<Symbolizer> symbolizer_;
  std::map<std::uintptr_t, Site> sites_;
};

}  // namespace lockstep
