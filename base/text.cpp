// SPDX-License-Identifier: Apache-2.0
#include "base/text.hpp"

#include <vector>

#include <algorithm>
#include <bit>
#include <cctype>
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

std::string excerpt_strings(std::string_view text, std::string_view other) {
  constexpr std::size_t max_whole_bytes = 256;
  constexpr std::size_t context_bytes = 16;
  const auto difference = static_cast<std::size_t>(std::ranges::mismatch(text, other).in1 - text.begin());
  std::string result;
  std::size_t copied = 0;
  for (std::size_t at = text.find('"'); at < text.size(); at = text.find('"', at + 1)) {
    std::vector<std::size_t> starts{++at};  // Of each byte of the string, and of the closing quote.
    while (at < text.size() && text[at] != '"') {
      const std::size_t escape_size = text.substr(at).starts_with("\\x") ? 4 : 2;
      at += text[at] == '\\' ? escape_size : 1;
      starts.push_back(at);
    }
    const std::size_t size = starts.size() - 1;
    if (at >= text.size() || size <= max_whole_bytes) continue;
    std::size_t first = 0;
    while (difference <= at && first + context_bytes < size && starts[first + context_bytes + 1] <= difference) ++first;
    std::size_t end = std::min(size, first + 3 * context_bytes);
    const auto splits_character = [&](std::size_t i) {
      return (static_cast<unsigned char>(text[starts[i]]) & 0xC0U) == 0x80U;
    };
    while (first > 0 && splits_character(first)) --first;
    while (splits_character(end)) ++end;
    result += fmt::format("{}{}\" (bytes {} to {} of {})", text.substr(copied, starts[0] - copied),
                          text.substr(starts[first], starts[end] - starts[first]), first, end - 1, size);
    copied = at + 1;
  }
  result += text.substr(copied);
  return result;
}

std::string shell_word(std::string_view word) {
  const auto is_plain = [](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 || std::string_view("_-+./:,=@").contains(c);
  };
  if (!word.empty() && std::ranges::all_of(word, is_plain)) return std::string(word);
  std::string quoted = "'";
  for (const char c : word) quoted += c == '\'' ? std::string("'\\''") : std::string(1, c);
  return quoted + '\'';
}

}  // namespace lockstep
