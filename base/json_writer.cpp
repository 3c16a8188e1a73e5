// SPDX-License-Identifier: Apache-2.0
#include "base/json_writer.hpp"

#include <algorithm>

#include "base/text.hpp"

namespace lockstep {

JsonWriter& JsonWriter::key(std::string_view name) {
  string(name);
  out_ += ':';
  if (separators_.has_space_after_colon) out_ += ' ';
  needs_comma_ = false;
  return *this;
}

void JsonWriter::string(std::string_view text) {
  append_quoted(text);
}

bool JsonWriter::try_string(std::string_view text) {
  const std::size_t size_before = out_.size();
  const bool needed_comma = needs_comma_;
  if (append_quoted(text)) return true;
  out_.resize(size_before);
  needs_comma_ = needed_comma;
  return false;
}

bool JsonWriter::append_quoted(std::string_view text) {
  const auto is_plain = [](char c) { return c >= ' ' && c <= '~' && c != '"' && c != '\\'; };
  bool is_valid = true;
  begin_value() += '"';
  for (;;) {
    const auto plain_bytes = static_cast<std::size_t>(std::ranges::find_if_not(text, is_plain) - text.begin());
    out_ += text.substr(0, plain_bytes);
    text.remove_prefix(plain_bytes);
    if (text.empty()) break;
    const Utf8Char next = take_char(text);
    if (next.code < 0) is_valid = false;
    if (next.code == '\n') {
      out_ += "\\n";
    } else if (next.is_control()) {
      append_escape(out_, next);
    } else {
      if (next.code < 0x80) out_ += '\\';
      out_ += next.bytes;
    }
  }
  out_ += '"';
  return is_valid;
}

}  // namespace lockstep
