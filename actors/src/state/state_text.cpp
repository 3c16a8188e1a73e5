// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/state_text.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <cmath>
#include <cstring>

#include "actors/src/time_text.hpp"
#include "base/json_writer.hpp"
#include "base/text.hpp"
#include "lockstep/actor_index.hpp"

namespace lockstep::detail {
namespace {

std::string quoted_text(std::string_view bytes) {
  std::string text = "\"";
  while (!bytes.empty()) {
    const Utf8Char next = take_char(bytes);
    if (next.code == '"' || next.code == '\\') text += '\\';
    if (next.is_control()) {
      for (const char byte : next.bytes) text += fmt::format("\\x{:02x}", static_cast<std::uint8_t>(byte));
    } else {
      text += next.bytes;
    }
  }
  return text + '"';
}

std::string_view take_before(std::string_view& text, const char* delimiters) {
  const std::string_view word = text.substr(0, text.find_first_of(delimiters));
  text.remove_prefix(word.size());
  return word;
}

void skip_spaces(std::string_view& text) {
  while (text.starts_with(' ')) text.remove_prefix(1);
}

std::string take_string(std::string_view& text, const char* delimiters) {
  if (!text.starts_with('"')) return std::string(take_before(text, delimiters));
  text.remove_prefix(1);
  std::string bytes(take_before(text, "\"\\"));
  while (text.starts_with('\\')) {
    std::uint8_t byte = 0;
    if (text.starts_with("\\\"") || text.starts_with("\\\\")) {
      bytes += text[1];
      text.remove_prefix(2);
    } else if (text.size() > 4 && text[1] == 'x' && std::from_chars(&text[2], &text[4], byte, 16).ptr == &text[4]) {
      bytes += static_cast<char>(byte);
      text.remove_prefix(4);
    } else {
      throw StateError(R"(a string has an invalid escape; use \", \\ or \xNN)");
    }
    bytes += take_before(text, "\"\\");
  }
  take_token(text, "\"");
  return bytes;
}

std::string integer_text(const StateType& type, Int128 value) {
  if (type.kind == "bool" && value <= 1) return value == 1 ? "true" : "false";
  const bool negative = value < 0 && type.kind != "uint";
  const auto bits = static_cast<UInt128>(value);
  const std::size_t decimals = type.kind == "fixed" ? type.parameter : 0;
  std::string digits = fmt::format("{:0{}}", negative ? -bits : bits, decimals + 1);
  if (decimals != 0) digits.insert(digits.size() - decimals, 1, '.');
  return negative ? '-' + digits : digits;
}

std::string take_integer(const StateDescriptor& descriptor, const StateType& type, std::string_view& text) {
  const std::string_view word = take_before(text, " ,}]");
  if (const auto named = type.enumerators.find(word); named != type.enumerators.end()) {
    const Int128 value = named->second;
    return std::string(reinterpret_cast<const char*>(&value), type.bytes);
  }
  std::string padded(word);
  if (type.kind == "fixed" && type.parameter != 0 && !word.empty()) {
    if (!word.contains('.')) padded += '.';
    padded.resize(std::max(padded.size(), padded.find('.') + 1 + type.parameter), '0');
  }
  UInt128 bits = word == "true" ? 1 : 0;
  for (const char c : padded) {
    if (c >= '0' && c <= '9') bits = bits * 10 + static_cast<unsigned>(c - '0');
  }
  if (word.starts_with('-')) bits = -bits;
  std::string bytes(reinterpret_cast<const char*>(&bits), type.bytes);
  // Convert the result back to text and compare it with the input. This detects invalid characters and overflow.
  if (integer_text(type, load_integer(type, bytes)) != padded)
    throw StateError(fmt::format("'{}' is not a valid {}", word, descriptor.name_of(type)));
  return bytes;
}

template <class Real>
std::string take_real(std::string_view& text) {
  const std::string_view word = take_before(text, " ,}]");
  const char* const end = std::to_address(word.end());
  Real value = 0;
  const auto parsed = std::from_chars(std::to_address(word.begin()), end, value);
  if (parsed.ec != std::errc{} || parsed.ptr != end)
    throw StateError(fmt::format("'{}' is not a valid {}-bit floating-point number", word, 8 * sizeof value));
  if (value == 0) return std::string(sizeof value, '\0');  // The key -0.0 equals 0.0.
  return {reinterpret_cast<const char*>(&value), sizeof value};
}

constexpr std::int64_t ns_per_second = 1'000'000'000;

/// Returns the length of a tick of a time point or a duration. Returns 0 for another type, and for a tick that is not a
/// whole number of nanoseconds.
std::int64_t tick_ns(const StateDescriptor& descriptor, const StateType& type) {
  const StateType& duration = type.kind == "time_point" ? descriptor.type(type.parts[0]) : type;
  if (duration.kind != "duration" || type.bytes > 8 || !is_integer(stored_type(descriptor, type))) return 0;

  const auto numerator = static_cast<std::int64_t>(duration.parameter >> 32);
  const auto denominator = static_cast<std::int64_t>(duration.parameter & UINT32_MAX);
  return denominator != 0 && ns_per_second % denominator == 0 ? numerator * (ns_per_second / denominator) : 0;
}

/// Removes a time point or a duration from the start of `text`, and returns its stored bytes. It is a number of ticks,
/// or RFC 3339 text.
std::string take_time(const StateDescriptor& descriptor, const StateType& type, std::string_view& text) {
  const StateType& stored = stored_type(descriptor, type);
  std::string_view rest = text;
  const std::string_view word = take_before(rest, " ,}]");
  if (word.find_first_not_of("-0123456789") == std::string_view::npos) return take_integer(descriptor, stored, text);
  text = rest;

  const bool is_duration = type.kind == "duration";
  const std::optional<Int128> ns = is_duration ? parse_duration_ns(word) : parse_time_ns(word);
  const std::int64_t tick = tick_ns(descriptor, type);
  const Int128 ticks = ns.value_or(0) / tick;
  std::string bytes(reinterpret_cast<const char*>(&ticks), type.bytes);
  if (load_integer(stored, bytes) * tick == ns) return bytes;

  throw StateError(fmt::format("'{}' is not a valid {}; write it like {}, or as a number of ticks", word,
                               is_duration ? "duration" : "time",
                               *time_value_text(descriptor, type, std::string(type.bytes, '\0'))));
}

std::uint64_t part_count(const StateType& type) {
  return type.kind == "array" ? type.parameter : type.parts.size();
}

/// Removes a number or a String from the start of a key's stored bytes, and returns it.
std::string_view take_scalar(const StateType& type, std::string_view& bytes) {
  const auto take = [&bytes](std::size_t count) {
    if (count > bytes.size()) throw StateError("a key must consist of numbers and strings");
    return std::exchange(bytes, bytes.substr(count)).substr(0, count);
  };
  std::uint32_t length = type.bytes;
  if (type.is_string()) std::memcpy(&length, take(sizeof length).data(), sizeof length);
  return take(length);
}

/// Compares the parts at the start of two keys, and removes them if they are equal.
std::strong_ordering compare_next_parts(const StateDescriptor& descriptor, const StateType& type, std::string_view& a,
                                        std::string_view& b) {
  const StateType& stored = stored_type(descriptor, type);
  if ((stored.kind != "struct" && stored.kind != "array") || stored.parts.empty()) {
    const std::string_view left = take_scalar(stored, a), right = take_scalar(stored, b);
    if (stored.kind == "float") return sortable(load_real(left)) <=> sortable(load_real(right));
    if (!is_integer(stored)) return left <=> right;
    const Int128 x = load_integer(stored, left), y = load_integer(stored, right);
    return stored.kind == "uint" ? static_cast<UInt128>(x) <=> static_cast<UInt128>(y) : x <=> y;
  }
  for (std::uint64_t i = 0; i < part_count(stored); ++i) {
    const StateType& part = descriptor.type(stored.parts[stored.kind == "struct" ? i : 0]);
    if (const auto order = compare_next_parts(descriptor, part, a, b); order != 0) return order;
  }
  return std::strong_ordering::equal;
}

}  // namespace

const StateType& stored_type(const StateDescriptor& descriptor, const StateType& type) {
  const StateType* stored = &type;
  while (stored->kind == "duration" || stored->kind == "time_point") stored = &descriptor.type(stored->parts[0]);
  return *stored;
}

bool is_integer(const StateType& type) {
  return type.kind == "int" || type.kind == "uint" || type.kind == "bool" || type.kind == "fixed";
}

Int128 load_integer(const StateType& type, std::string_view bytes) {
  const bool negative = (bytes.back() & 0x80) != 0 && (type.kind == "int" || type.kind == "fixed");
  Int128 value = negative ? -1 : 0;
  std::memcpy(&value, bytes.data(), bytes.size());
  return value;
}

double load_real(std::string_view bytes) {
  const auto load = [bytes](auto value) {
    if (bytes.size() != sizeof value) throw StateError("only floating-point numbers of 32 or 64 bits can be read");
    std::memcpy(&value, bytes.data(), sizeof value);
    return static_cast<double>(value);
  };
  return bytes.size() == sizeof(float) ? load(0.0F) : load(0.0);
}

std::optional<std::string_view> text_in(const StateType& type, std::string_view bytes) {
  if (type.kind == "actor_key") return bytes.substr(0, bytes.find('\0'));
  return type.is_string() ? std::optional(bytes) : std::nullopt;
}

std::string scalar_text(const StateType& type, std::string_view bytes) {
  if (type.kind == "float") {
    const double value = load_real(bytes);
    return bytes.size() == sizeof(float) ? fmt::format("{}", static_cast<float>(value)) : fmt::format("{}", value);
  }
  if (!is_integer(type)) return quoted_text(text_in(type, bytes).value_or(bytes));
  const Int128 value = load_integer(type, bytes);
  for (const auto& [name, number] : type.enumerators) {
    if (number == static_cast<std::int64_t>(value)) return name;
  }
  return integer_text(type, value);
}

std::string scalar_json(const StateType& type, std::string_view bytes) {
  if (type.kind == "float" && !std::isfinite(load_real(bytes))) return quoted_text(scalar_text(type, bytes));
  if (type.kind == "float") return scalar_text(type, bytes);
  if (is_integer(type)) return integer_text(type, load_integer(type, bytes));
  bytes = text_in(type, bytes).value_or(bytes);
  if (std::string text; JsonWriter(text).try_string(bytes)) return text;
  return hex_json(bytes);
}

bool has_time_text(const StateDescriptor& descriptor, const StateType& type) {
  return tick_ns(descriptor, type) != 0;
}

std::optional<std::string> time_value_text(const StateDescriptor& descriptor, const StateType& type,
                                           std::string_view bytes) {
  const std::int64_t tick = tick_ns(descriptor, type);
  if (tick == 0) return std::nullopt;

  const Int128 ns = load_integer(stored_type(descriptor, type), bytes) * tick;
  return type.kind == "duration" ? format_duration_ns(ns) : format_time_ns(ns, tick % ns_per_second != 0);
}

std::string hex_json(std::string_view bytes) {
  std::string digits;
  for (const char c : bytes) digits += fmt::format("{:02x}", static_cast<std::uint8_t>(c));
  std::string text;
  JsonWriter json(text, spaced_json);
  json.begin_object();
  json.key("hex").string(digits);
  json.end_object();
  return text;
}

void take_token(std::string_view& text, std::string_view token) {
  skip_spaces(text);
  if (!text.starts_with(token))
    throw StateError(fmt::format("expected '{}' at {}", token, text.empty() ? "the end" : quoted_text(text)));
  text.remove_prefix(token.size());
}

bool is_packed(const StateDescriptor& descriptor, const StateType& key) {
  if (key.kind != "struct" && key.kind != "array") return !key.kind.contains('/');
  std::uint64_t bytes = 0;
  for (const StatePart& part : key.parts) {
    if (!is_packed(descriptor, descriptor.type(part))) return false;
    bytes += descriptor.type(part).bytes;
  }
  return key.kind == "array" || bytes == key.bytes;
}

void append_nested_string(std::string_view text, std::string& bytes) {
  const auto length = static_cast<std::uint32_t>(text.size());
  bytes.append(reinterpret_cast<const char*>(&length), sizeof length).append(text);
}

std::string take_key(const StateDescriptor& descriptor, const StateType& type, std::string_view& text) {
  const StateType& stored = stored_type(descriptor, type);
  skip_spaces(text);
  if (has_time_text(descriptor, type)) return take_time(descriptor, type, text);
  if (is_integer(stored)) return take_integer(descriptor, stored, text);
  if (stored.kind == "float") return stored.bytes == sizeof(float) ? take_real<float>(text) : take_real<double>(text);
  if (stored.is_string()) return take_string(text, "]");
  if (stored.kind == "actor_key") {
    const StringKey key = StringKey::of(take_string(text, ",}]"));
    return {reinterpret_cast<const char*>(key.bytes), sizeof key};
  }
  const bool is_struct = stored.kind == "struct";
  if (!is_struct && stored.kind != "array")
    throw StateError(fmt::format("a key of type {} cannot be looked up", descriptor.name_of(type)));
  std::string bytes;
  take_token(text, is_struct ? "{" : "[");
  for (std::uint64_t i = 0; i < part_count(stored); ++i) {
    if (i != 0) take_token(text, ",");
    if (is_struct) take_token(text, stored.parts[i].name + ":");
    const StateType& part = descriptor.type(stored.parts[is_struct ? i : 0]);
    skip_spaces(text);
    if (part.is_string())
      append_nested_string(take_string(text, ",}]"), bytes);
    else
      bytes += take_key(descriptor, part, text);
  }
  take_token(text, is_struct ? "}" : "]");
  if (bytes.empty()) bytes += '\0';  // An empty struct occupies one byte.
  return bytes;
}

std::strong_ordering compare_keys(const StateDescriptor& descriptor, const StateType& type, std::string_view a,
                                  std::string_view b) {
  return type.is_string() ? a <=> b : compare_next_parts(descriptor, type, a, b);
}

std::optional<FieldSelector> take_selector(const StateDescriptor& descriptor, const StateType& element,
                                           std::string_view& text) {
  const std::size_t end = text.find_first_of("=]");
  if (!text.starts_with('[') || end == std::string_view::npos || text[end] != '=') return std::nullopt;
  const std::string_view name = text.substr(1, end - 1);
  for (const StatePart& field : element.parts) {
    const StateType& type = descriptor.type(field);
    if (name.empty() || field.name != name || !stored_type(descriptor, type).parts.empty()) continue;
    text.remove_prefix(end + 1);
    FieldSelector selector{&field, take_key(descriptor, type, text)};
    take_token(text, "]");
    return selector;
  }
  throw StateError(fmt::format("the elements have no number or string that is named '{}'", name));
}

}  // namespace lockstep::detail
