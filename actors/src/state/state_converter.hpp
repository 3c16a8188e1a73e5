// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StateConverter migrates an actor's state during an upgrade. It reads the old arena's bytes (the old image) and
/// builds the new values in the current arena, following a ConversionPlan. Undo logging must be disabled with a
/// FinalStep. The resulting bytes depend only on the old image and the new types.
///
/// A container whose type is unchanged is copied instead (state_copier.hpp).
///
/// Containers keep their capacity. Each Pool object keeps its index and each Ring element its position, so handles and
/// cursors stay valid. Not thread-safe.

#include "actors/src/state/conversion_plan.hpp"
#include "actors/src/state/state_reader.hpp"

namespace lockstep::detail {

/// Reports the value at which a conversion failed. This type does not derive from std::exception, so that a migrate()
/// hook does not catch it by accident.
struct ConversionFailure {
  std::string path;  ///< Such as `.accounts[19].cents`.
  std::string reason;

  /// Converts the current exception to a ConversionFailure. Call only inside a catch block.
  [[nodiscard]] static ConversionFailure current();
};

class StateConverter {
 public:
  /// Overwrites `object`, which has the root type of `table`, with the converted value of `old`. Throws on failure; see
  /// ConversionFailure::current().
  static void run(ConversionPlan& plan, const StateView& old, const StateTable& table, std::byte* object);

 private:
  StateConverter(ConversionPlan& plan, const StateView& old);
  ~StateConverter();

  // In these functions, `at` is the offset of the old value and `to` points to the storage for the new value.
  void convert(const Conversion& how, std::uint64_t at, std::byte* to);
  void convert_integer(const Conversion& how, std::uint64_t at, std::byte* to) const;
  void convert_struct(const Conversion& how, std::uint64_t at, std::byte* to);
  void convert_container(const Conversion& how, std::uint64_t at, std::byte* to);
  void convert_optional(const Conversion& how, std::uint64_t at, std::byte* to);
  void convert_sequence(const Conversion& how, const StateReader& old, std::byte* to);
  void convert_pool(const Conversion& how, const StateReader& old, std::byte* to);
  [[nodiscard]] std::string_view convert_key(const Conversion& key, const StateView& old,
                                             std::vector<std::byte>& buffer);
  void convert_map(const Conversion& how, const StateReader& old, std::byte* to);
  void convert_table(const Conversion& how, const StateReader& old, std::byte* to);
  void convert_stream(const Conversion& how, const StateReader& old, std::byte* to);
  void convert_element(const Conversion& how, std::uint64_t at, std::byte* to, std::uint64_t index);

  [[nodiscard]] StateView view(const Conversion& how, std::uint64_t at) const;
  [[nodiscard]] std::string_view bytes(std::uint64_t at, std::uint64_t count) const;

  ConversionPlan& plan_;
  ConversionPlan* outer_plan_;
  StateView old_;
  StateWalk walk_;
  std::uint32_t depth_ = 0;
};

}  // namespace lockstep::detail
