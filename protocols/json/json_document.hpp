// SPDX-License-Identifier: Apache-2.0
#pragma once

/// JsonDocument holds parsed JSON in one array, in document order. Unlike nlohmann::json, it reuses its memory, keeps
/// duplicate members, bounds its size and can name the location of each value. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <expected>
#include <span>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::fbs {

struct JsonError {
  std::string field;    ///< The location, such as "lines[0].count". Empty for the outermost value.
  std::string problem;  ///< What is wrong, worded to follow the field's name, such as "is required".

  /// Returns the full message, such as "Order.lines[0].count is required". `root` is the name of the outermost value.
  [[nodiscard]] std::string text(std::string_view root) const;
};

template <class T>
using JsonResult = std::expected<T, JsonError>;

/// A value in a JsonDocument's array. Never copy it, because it locates its parent and children relative to its own
/// address.
struct JsonValue {
  enum class Kind : std::uint8_t { null, boolean, natural, negative, real, string, array, object };

  Kind kind = Kind::null;
  std::uint32_t size = 0;      ///< Number of children.
  std::uint32_t extent = 1;    ///< Number of JsonValues in this subtree, including this one.
  std::uint32_t parent = 0;    ///< The parent is at `this - parent`. 0 for the outermost value.
  std::uint64_t bits = 0;      ///< A bool, a 64-bit integer or a double.
  std::string_view name = {};  ///< Set for a member of an object.
  std::string_view text = {};  ///< Set for a string.

  struct Iterator {
    const JsonValue* at;
    const JsonValue& operator*() const { return *at; }
    void operator++() { at += at->extent; }
    bool operator==(const Iterator&) const = default;
  };
  [[nodiscard]] Iterator begin() const { return {this + 1}; }
  [[nodiscard]] Iterator end() const { return {this + extent}; }

  /// Returns the first member with this name, or null.
  [[nodiscard]] const JsonValue* find(std::string_view member) const;
  [[nodiscard]] std::string path() const;
  [[nodiscard]] std::unexpected<JsonError> error(std::string problem) const;
  /// Returns an error about a member of this object. The member need not exist.
  [[nodiscard]] std::unexpected<JsonError> error(std::string_view member, std::string problem) const;
};

class JsonDocument {
 public:
  struct Member {
    std::string_view name;
    std::string_view text;
    bool is_json = false;  ///< If false, `text` is the value of a string.
  };

  explicit JsonDocument(std::size_t max_values = UINT32_MAX) : max_values_(max_values) {}

  /// Parses JSON text, and replaces the document's previous contents with the result.
  [[nodiscard]] JsonResult<void> parse(std::string_view text);
  /// Replaces the document with an object that has these members.
  [[nodiscard]] JsonResult<void> parse(std::span<const Member> members);
  /// Returns the outermost value. Call only after a successful parse().
  [[nodiscard]] const JsonValue& root() const { return values_.front(); }

 private:
  class Builder;

  std::size_t max_values_;
  std::vector<JsonValue> values_;
  std::string input_;
  std::string strings_;  ///< Reserved before parsing, so that views into it stay valid.
};

}  // namespace lockstep::fbs
