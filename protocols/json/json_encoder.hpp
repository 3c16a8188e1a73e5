// SPDX-License-Identifier: Apache-2.0
#pragma once

/// JsonEncoder builds FlatBuffers messages from parsed JSON and reuses its buffers. The result does not depend on the
/// order of object members or on the notation of a value, such as 5 or "5". Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "lockstep/detail/flat_writer.hpp"
#include "protocols/json/json_document.hpp"
#include "protocols/json/message_json.hpp"

namespace lockstep::fbs {

class JsonEncoder {
 public:
  explicit JsonEncoder(JsonStyle style) : style_(style) {}

  /// Returns the message, which is valid until the next call and may be unaligned. The caller must verify it.
  [[nodiscard]] JsonResult<std::span<const std::byte>> encode(const Object& object, const JsonValue& in);

 private:
  /// One field of a table or struct, or one element of a vector.
  struct Slot {
    const JsonValue* value = nullptr;
    Position child = 0;
  };
  using SortKey = std::pair<long double, std::string>;

  JsonResult<std::size_t> push_members(const Object& object, const JsonValue& in);
  JsonResult<std::size_t> push_elements(const Type& type, const JsonValue& in);
  JsonResult<SortKey> sort_key(const Field& key, const JsonValue& element);
  JsonResult<void> append_inline(const Type& type, const JsonValue& in);
  JsonResult<void> append_struct(const Object& object, const JsonValue& in);
  JsonResult<Position> write_object(const Type& type, const JsonValue& in);
  JsonResult<const Type*> union_member(const Type& type, const JsonValue& tag) const;
  JsonResult<Position> write_union(const Type& type, const JsonValue& in, const JsonValue& tag);
  JsonResult<Position> write_unions(const Type& type, const JsonValue& in, const JsonValue& tags);
  JsonResult<Position> write_vector(const Type& type, const JsonValue& in);
  Position pop_offsets(std::size_t count);
  JsonResult<Position> write_child(const Object& object, std::size_t id, const JsonValue& parent, std::size_t first);
  JsonResult<Position> write_table(const Object& object, const JsonValue& in);
  Position end_table(Position start);

  JsonStyle style_;
  FlatWriter writer_;
  std::vector<Slot> slots_;        ///< Stack of the fields or elements of the objects being built.
  std::vector<Position> offsets_;  ///< Stack of the positions of finished elements of the vectors being built.
  std::string bytes_;              ///< The scalars, structs or binary data that are written next.
  unsigned depth_ = 0;
  unsigned vtables_ = 0;
  unsigned flex_values_ = 0;
};

/// Reads integers, floats and binary data from JSON values. Thread-safe.
struct IntegerRange {
  std::int64_t min = 0;
  std::uint64_t max = 0;
};
[[nodiscard]] IntegerRange range_of(const Type& integer);

/// Parses a JSON value as an integer, bool or enum of `type`. A negative result is sign-extended to 64 bits.
[[nodiscard]] JsonResult<std::uint64_t> parse_integer(const Type& type, const JsonValue& in, JsonStyle style);
/// Returns true if `text` is one of the strings that stand for NaN or an infinity.
[[nodiscard]] bool names_non_finite(std::string_view text);
/// Returns a number that fits the floating-point `type`.
[[nodiscard]] JsonResult<double> parse_real(const Type& type, const JsonValue& in);
/// Decodes into `buffer` and returns a view of the result.
[[nodiscard]] JsonResult<std::string_view> parse_base64(const JsonValue& in, std::string& buffer);
/// Accepts a string or {"base64": "..."}. The result may refer to `buffer`.
[[nodiscard]] JsonResult<std::string_view> parse_string(const JsonValue& in, std::string& buffer);

}  // namespace lockstep::fbs
