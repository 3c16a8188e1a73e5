// SPDX-License-Identifier: Apache-2.0
#include "lockstep/address.hpp"

#include <fmt/format.h>

#include <charconv>
#include <cstring>

#include "base/text.hpp"
#include "lockstep/detail/siphash.hpp"

namespace lockstep {
namespace {

/// The hash selects a shard, and clients compute it too, so its key is public. Keys with the same hash only share a
/// bucket of the shard's directory. Finding two such keys takes about 2^32 attempts, and many take close to 2^64.
constexpr HashSecret key_hash_secret{0x706574736b636f6c, 0x7379656b};

bool is_printable_utf8(const StringKey& key) {
  for (std::string_view text = key.view(); !text.empty();) {
    const int code = take_char(text).code;
    if (code < 0x20 || (code >= 0x7F && code < 0xA0)) return false;
  }
  return true;
}

bool is_uuid(std::string_view text) {
  constexpr std::string_view pattern = "00000000-0000-0000-0000-000000000000";
  return std::ranges::equal(text, pattern, [](char c, char wanted) {
    return wanted == '-' ? c == '-' : (c >= '0' && c <= '9') || (c >= 'a' && c <= 'f');
  });
}

}  // namespace

StringKey StringKey::from_stored(std::span<const std::byte> stored) {
  const std::string_view text(reinterpret_cast<const char*>(stored.data()), std::min(stored.size(), max_key_bytes));
  return of(text.substr(0, text.find('\0')));
}

Address Address::of(std::uint32_t type, const StringKey& key) {
  const std::string_view text = key.view();
  return {type, 0, text.empty() ? 0 : siphash13(key_hash_secret, std::as_bytes(std::span(text))), key};
}

bool KeyRule::contains(std::string_view key) const {
  if (key.empty() || key.size() > max_bytes || key.contains('\0')) return false;
  // URL parsers remove the path segments "." and "..", so an HTTP client could not reach such an actor.
  return kind == Kind::uuid ? is_uuid(key) : key != "." && key != ".." && is_printable_utf8(StringKey::of(key));
}

std::optional<Address> KeyRule::parse(std::uint32_t actor_type, std::string_view key) const {
  if (std::uint64_t number = 0; is_integer()) {
    const auto [end, error] = std::from_chars(key.data(), key.data() + key.size(), number);
    if (error != std::errc() || end != key.data() + key.size() || !contains(number)) return std::nullopt;
    return Address{actor_type, 0, number};
  }
  StringKey text = StringKey::of(key);
  if (kind == Kind::uuid)
    for (std::uint8_t& c : text.bytes) c = c >= 'A' && c <= 'F' ? static_cast<std::uint8_t>(c - 'A' + 'a') : c;
  return contains(text.view()) ? std::optional(Address::of(actor_type, text)) : std::nullopt;
}

std::string KeyRule::describe() const {
  if (is_integer()) return fmt::format("an integer from {} to {}", first, last);
  if (kind == Kind::uuid) return "a UUID, such as " + example();
  return fmt::format("1 to {} bytes of UTF-8 without control characters, and not '.' or '..'", max_bytes);
}

std::string KeyRule::example() const {
  if (is_integer()) return std::to_string(contains(1) ? 1 : first);
  return kind == Kind::uuid ? "123e4567-e89b-12d3-a456-426614174000" : "A";
}

namespace detail {

PrintedKey::PrintedKey(const Address& actor) {
  const std::string_view key = actor.string_key;
  if (key.empty()) {
    size_ = static_cast<std::size_t>(std::to_chars(text_, std::end(text_), actor.key).ptr - text_);
    return;
  }
  const bool is_quoted = key.find_first_of(" \"\\.[#") != std::string_view::npos;
  if (is_quoted) text_[size_++] = '"';
  for (const char c : key) {
    if (c == '"' || c == '\\') text_[size_++] = '\\';
    text_[size_++] = c;
  }
  if (is_quoted) text_[size_++] = '"';
}

std::string actor_name(std::string_view type_name, const Address& actor) {
  return fmt::format("{}/{}", type_name, PrintedKey(actor).view());
}

std::optional<std::string> take_quoted_key(std::string_view& text) {
  if (!text.starts_with('"')) return std::nullopt;
  std::string key;
  for (std::size_t at = 1; at < text.size(); ++at) {
    if (text[at] == '"') {
      text.remove_prefix(at + 1);
      return key;
    }
    if (text[at] == '\\' && at + 1 < text.size()) ++at;
    key += text[at];
  }
  return std::nullopt;
}

}  // namespace detail
}  // namespace lockstep
