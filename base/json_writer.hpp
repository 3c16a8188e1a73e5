// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Appends JSON (RFC 8259) to a string, value by value. Use it where a document of json_text.hpp will not do: for
/// output that is streamed, that must not allocate, or whose numbers a double cannot hold.
///
///     JsonWriter json(text);
///     json.begin_object();
///     json.key("price").verbatim("1.10");
///     json.end_object();
///
/// The writer adds separators, quotes and escapes. The caller balances the brackets. To stream a document, print and
/// clear the string between values.

#include <fmt/format.h>

#include <concepts>
#include <string>
#include <string_view>

namespace lockstep {

struct JsonSeparators {
  bool has_space_after_comma = false;
  bool has_space_after_colon = false;
};
inline constexpr JsonSeparators spaced_json{true, true};

class JsonWriter {
 public:
  explicit JsonWriter(std::string& out, JsonSeparators separators = {}) : out_(out), separators_(separators) {}

  void begin_object() { open('{'); }
  void end_object() { close('}'); }
  void begin_array() { open('['); }
  void end_array() { close(']'); }
  /// Continues the object that was ended last. The string must still hold it.
  void reopen_object() {
    out_.pop_back();
    needs_comma_ = out_.back() != '{';
  }

  /// Writes the name of an object's member, like string(). Its value must follow.
  JsonWriter& key(std::string_view name);
  /// Writes a string. Each byte that is not valid UTF-8 becomes U+FFFD.
  void string(std::string_view text);
  /// Writes a string. Returns false, without a change, if `text` is not UTF-8.
  [[nodiscard]] bool try_string(std::string_view text);
  void integer(std::integral auto number) {
    const fmt::format_int digits(number);
    verbatim({digits.data(), digits.size()});
  }
  /// Writes a value that is already valid JSON.
  void verbatim(std::string_view json) { begin_value().append(json); }
  /// Returns the string, to which the caller must append one valid JSON value.
  [[nodiscard]] std::string& begin_value() {
    if (needs_comma_) out_ += ',';
    if (needs_comma_ && separators_.has_space_after_comma) out_ += ' ';
    needs_comma_ = true;
    return out_;
  }

 private:
  void open(char bracket) {
    begin_value() += bracket;
    needs_comma_ = false;
  }
  void close(char bracket) {
    out_ += bracket;
    needs_comma_ = true;
  }
  /// Returns true if `text` is UTF-8.
  bool append_quoted(std::string_view text);

  std::string& out_;
  JsonSeparators separators_;
  bool needs_comma_ = false;
};

}  // namespace lockstep
