// SPDX-License-Identifier: Apache-2.0
#include "protocols/json/json_scalars.hpp"

#include <fmt/format.h>
#include <openssl/evp.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <optional>
#include <ranges>

#include "base/text.hpp"

namespace lockstep::fbs {
namespace {

std::optional<std::uint64_t> bits_of_names(const Enum& enumeration, std::string_view names) {
  std::uint64_t bits = 0;
  std::size_t count = 0;
  for (const auto name : std::views::split(names, ' ')) {
    const auto found =
        std::ranges::find(enumeration.values, std::string_view(name.begin(), name.end()), &Enum::Value::name);
    if (found == enumeration.values.end()) return std::nullopt;
    bits |= found->bits;
    ++count;
  }
  return count == 1 || enumeration.bit_flags ? std::optional(bits) : std::nullopt;
}

bool declares(const Enum& enumeration, std::uint64_t bits) {
  if (!enumeration.bit_flags) return enumeration.find(bits) != nullptr;
  for (const Enum::Value& flag : enumeration.values) bits &= ~flag.bits;
  return bits == 0;
}

/// Converts a JSON number or decimal string to an integer. Returns nullopt if it is invalid or outside `range`.
std::optional<std::uint64_t> integer_within(const IntegerRange& range, const JsonValue& in) {
  if (in.kind == JsonValue::Kind::negative || in.text.starts_with('-')) {
    const auto number = in.text.empty() ? static_cast<std::int64_t>(in.bits) : parse_decimal<std::int64_t>(in.text);
    return number && *number >= range.min ? std::optional(static_cast<std::uint64_t>(*number)) : std::nullopt;
  }
  const auto number = in.kind == JsonValue::Kind::natural ? in.bits : parse_decimal<std::uint64_t>(in.text);
  return number && *number <= range.max ? number : std::nullopt;
}

}  // namespace

IntegerRange range_of(const Type& integer) {
  const bool is_signed = integer.kind == Kind::signed_integer;
  const std::uint64_t max = UINT64_MAX >> (64 - 8 * integer.bytes + (is_signed ? 1 : 0));
  return {is_signed ? -static_cast<std::int64_t>(max) - 1 : 0, max};
}

JsonResult<std::uint64_t> parse_integer(const Type& type, const JsonValue& in, JsonStyle style) {
  const IntegerRange range = range_of(type);
  const std::optional<std::uint64_t> number = integer_within(range, in);
  if (number && style == JsonStyle::exact) return *number;
  if (type.kind == Kind::boolean) {
    if (in.kind == JsonValue::Kind::boolean) return in.bits;
    return in.error("must be true or false");
  }
  if (type.enumeration != nullptr) {
    const auto bits = number || in.kind != JsonValue::Kind::string ? number : bits_of_names(*type.enumeration, in.text);
    if (bits && declares(*type.enumeration, *bits)) return *bits;
    return in.error("must be one of " + join(type.enumeration->values, ", ", &Enum::Value::name));
  }
  if (number) return *number;
  return in.error(fmt::format("must be an integer from {} to {}", range.min, range.max));
}

JsonResult<double> parse_real(const Type& type, const JsonValue& in, JsonStyle style) {
  if (in.kind == JsonValue::Kind::natural) return static_cast<double>(in.bits);
  if (in.kind == JsonValue::Kind::negative) return static_cast<double>(static_cast<std::int64_t>(in.bits));
  const auto number = std::bit_cast<double>(in.bits);
  if (in.kind == JsonValue::Kind::real && (type.bytes == sizeof(double) || std::isfinite(static_cast<float>(number))))
    return number;
  for (const char* name : {"nan", "-nan", "inf", "-inf"}) {
    if (in.text != name) continue;
    if (style == JsonStyle::web) return in.error("must be a finite number");
    return std::strtod(name, nullptr);
  }
  return in.error(fmt::format("must be a {}-bit floating-point number", 8 * type.bytes));
}

JsonResult<std::string_view> parse_base64(const JsonValue& in, std::string& buffer) {
  // Reject white space and '-' here, because OpenSSL's decoder would silently skip them at the ends of the text.
  if (in.kind != JsonValue::Kind::string || std::ranges::any_of(in.text, [](char c) { return c <= ' ' || c == '-'; }))
    return in.error("must be a base64 string");
  if (in.text.empty()) return in.text;
  buffer.resize(in.text.size());
  const int length =
      EVP_DecodeBlock(reinterpret_cast<unsigned char*>(buffer.data()),
                      reinterpret_cast<const unsigned char*>(in.text.data()), static_cast<int>(in.text.size()));
  const int padding = in.text.ends_with("==") ? 2 : in.text.ends_with('=') ? 1 : 0;
  if (length < padding || std::ranges::count(in.text, '=') != padding) return in.error("must be a base64 string");
  return std::string_view(buffer).substr(0, static_cast<std::size_t>(length - padding));
}

JsonResult<std::string_view> parse_string(const JsonValue& in, std::string& buffer) {
  if (in.kind == JsonValue::Kind::string) return in.text;
  if (in.size == 1 && in.find("base64") != nullptr) return parse_base64(*in.begin(), buffer);
  return in.error("must be a string");
}

}  // namespace lockstep::fbs
