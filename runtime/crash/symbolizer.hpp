// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Maps code addresses of this process to functions and source lines, using libdw. Allocates memory and reads files.
/// Not thread-safe.

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep {

/// Maps the start of each range of addresses to its end.
using AddressRanges = std::map<std::uintptr_t, std::uintptr_t>;

struct SourceLine {
  std::string file = {};
  std::uint32_t line = 0;
  friend auto operator<=>(const SourceLine&, const SourceLine&) = default;
};

struct StaticVariable {
  SourceLine definition;
  bool is_const = false;  ///< True if the variable, and anything it points to, is const.
  /// Line of the next static variable in the same file. This variable's initialiser is assumed to end before that line.
  std::uint32_t next_line = UINT32_MAX;
};

/// A position in a function, which may be inlined.
struct SourceFrame {
  std::string function = {};  ///< Demangled. Can include a return type, template arguments and parameters.
  std::string file = {};      ///< Empty without debug information.
  std::uint32_t line = 0;
  std::uint32_t column = 0;
  SourceLine definition = {};  ///< Start of the function. Empty for a function that the compiler generated.

  /// Returns true for a function of the standard library, fmt, FlatBuffers or lockstep.
  [[nodiscard]] bool is_library() const;
  /// Returns true if the position is in the application's own source: neither in a library nor in generated code.
  [[nodiscard]] bool is_user_code() const;
  /// Returns "FUNCTION at FILE:LINE", or only the function.
  [[nodiscard]] std::string text() const;
};

/// Returns the readable form of a symbol name.
[[nodiscard]] std::string demangled(const char* symbol);
/// Removes the return type, template arguments and parameters from a demangled name.
[[nodiscard]] std::string qualified_name(std::string_view function);

/// Returns true if `text` names a function of the ActorHost or of its parts that run handlers.
[[nodiscard]] bool names_host_function(std::string_view text);

class Symbolizer {
 public:
  Symbolizer();
  ~Symbolizer();

  /// Returns the functions that are inlined at `address`, innermost first, and then the function that contains them.
  /// The result is never empty. For a return address, pass the address minus one.
  [[nodiscard]] std::vector<SourceFrame> frames(std::uintptr_t address);
  /// Returns `begin` and each address before `end` at which inlined code starts or ends. The range must be within one
  /// function. The result is empty if the function has no debug information.
  [[nodiscard]] std::vector<std::uintptr_t> inline_boundaries(std::uintptr_t begin, std::uintptr_t end);
  /// Returns the code of the executable that has debug information.
  [[nodiscard]] AddressRanges ranges_with_debug_info();
  /// Returns the variable of the executable that starts at `address`, if it has debug information.
  [[nodiscard]] std::optional<StaticVariable> variable(std::uintptr_t address);
  /// Returns "FILE+OFFSET" for the executable or shared library that contains `address`.
  [[nodiscard]] std::string object_position(std::uintptr_t address) const;

 private:
  struct Index;
  std::unique_ptr<Index> index_;
};

}  // namespace lockstep
