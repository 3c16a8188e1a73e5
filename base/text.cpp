// SPDX-License-Identifier: Apache-2.0
#include "base/text.hpp"

#include <algorithm>
#include <bit>
#include <iterator>

namespace lockstep {

Utf8Char take_char(std::string_view& text) {
  const auto take = [&](std::size_t bytes, int code) {
    const Utf8Char character{text.substr(0, bytes), code};
    text.remove_prefix(bytes);
    return character;
  };
  const auto lead = static_cast<unsigned char>(text[0]);
  if (lead < 0x80) return take(1, lead);
  const auto bytes = static_cast<std::size_t>(std::countl_one(lead));
  if (bytes < 2 || bytes > 4 || bytes > text.size()) return take(1, -1);
  int code = lead & (0x7F >> bytes);
  for (const char next : text.substr(1, bytes - 1)) {
    if ((next & 0xC0) != 0x80) return take(1, -1);
    code = code << 6 | (next & 0x3F);
  }
  constexpr int least_codes[] = {0x80, 0x800, 0x10000};
  const bool is_surrogate = code >= 0xD800 && code < 0xE000;
  return code < least_codes[bytes - 2] || code > 0x10FFFF || is_surrogate ? take(1, -1) : take(bytes, code);
}

bool is_utf8(std::string_view text) {
  while (!text.empty())
    if (take_char(text).code < 0) return false;
  return true;
}

void append_escape(std::string& out, const Utf8Char& character) {
  const int code = character.code < 0 ? 0xFFFD : character.code;
  out += "\\u";
  for (const int shift : {12, 8, 4, 0}) out += "0123456789abcdef"[code >> shift & 15];
}

std::string escape_controls(std::string_view text) {
  std::string escaped;
  escaped.reserve(text.size());
  while (!text.empty()) {
    const Utf8Char next = take_char(text);
    if (next.is_control() && next.code != '\n' && next.code != '\t') {
      append_escape(escaped, next);
    } else {
      escaped += next.bytes;
    }
  }
  return escaped;
}

void blank_controls(std::span<char> text) {
  for (std::string_view rest(text.data(), text.size()); !rest.empty();) {
    const Utf8Char next = take_char(rest);
    if (next.is_control()) std::fill_n(text.begin() + (next.bytes.data() - text.data()), next.bytes.size(), ' ');
  }
}

void vappend_formatted(fmt::memory_buffer& text, fmt::string_view format, fmt::format_args args) {
  fmt::vformat_to(std::back_inserter(text), format, args);
}

std::size_t vformat_into(std::span<char> buffer, fmt::string_view format, fmt::format_args args) {
  return fmt::vformat_to_n(buffer.data(), buffer.size(), format, args).size;
}

}  // namespace lockstep
