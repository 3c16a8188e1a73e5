// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An Address identifies an actor by type and key. It is the same on every replica and in every run. A key is an
/// integer, unless the actor type declares StringKeys or UuidKeys (docs/guides/actors.md, "Keys"). All types here are
/// plain values that can be stored in actor state.
///
///     lockstep::ref<Account>(7)
///     lockstep::ref<Book>("AAPL")
///     lockstep::ref<Order>("123e4567-e89b-12d3-a456-426614174000")
///     lockstep::ref<Account>(7).in("eu")

#include <algorithm>
#include <compare>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "lockstep/detail/compile_error.hpp"

namespace lockstep {

/// Returns the stable id of an actor or message type: the FNV-1a hash of its name. Colliding names cause a compile
/// error. See http://www.isthe.com/chongo/tech/comp/fnv/.
[[nodiscard]] constexpr std::uint32_t name_id(std::string_view name) {
  std::uint32_t hash = 2166136261U;
  for (const char c : name) hash = (hash ^ static_cast<std::uint8_t>(c)) * 16777619U;
  return hash;
}

/// Identifies an authenticated client. The number comes from the node's credentials file, or from a signed token
/// (a JWT, RFC 7519). A signed token gives a hash of its issuer and subject, or 10^12 plus the claim that
/// `--token-principal-claim` names. See docs/guides/authentication.md.
using Principal = std::uint64_t;
/// The principal of a client that presented no token or certificate, and of a timer.
inline constexpr Principal anonymous = 0;
/// The lowest principal of a signed token. Those of the credentials file are below it.
inline constexpr Principal first_user = 1'000'000'000'000;

/// Returns true for an end user, who has a signed token. Returns false for a client of the credentials file, an
/// anonymous client and a timer.
[[nodiscard]] constexpr bool is_user(Principal principal) {
  return principal >= first_user;
}

/// The length of the longest string key, in bytes of UTF-8.
inline constexpr std::size_t max_key_bytes = 64;

/// The text of a string or UUID key, followed by zeros.
struct StringKey {
  std::uint8_t bytes[max_key_bytes] = {};

  /// Returns an empty key, which no actor has, if `text` is too long or contains a zero byte.
  [[nodiscard]] static constexpr StringKey of(std::string_view text) {
    StringKey key;
    if (text.size() <= max_key_bytes && !text.contains('\0'))
      std::ranges::transform(text, key.bytes, [](char c) { return static_cast<std::uint8_t>(c); });
    return key;
  }
  [[nodiscard]] constexpr bool empty() const { return bytes[0] == 0; }
  [[nodiscard]] std::string_view view() const {
    const std::string_view padded(reinterpret_cast<const char*>(bytes), max_key_bytes);
    return padded.substr(0, padded.find('\0'));
  }
  operator std::string_view() const { return view(); }

  /// Returns the bytes that a record or message holds: the text, padded to a multiple of 16.
  [[nodiscard]] std::span<const std::byte> stored() const {
    std::size_t size = 0;
    while (size != max_key_bytes && bytes[size] != 0) size += 16;
    return std::as_bytes(std::span(bytes, size));
  }
  [[nodiscard]] static StringKey from_stored(std::span<const std::byte> stored);

  friend constexpr auto operator<=>(const StringKey&, const StringKey&) = default;
};

/// An Address without the text of its key. It selects the actor's shard. Two string keys can share a ShortAddress.
struct ShortAddress {
  std::uint32_t type = 0;
  std::uint32_t zero = 0;
  std::uint64_t key = 0;

  friend constexpr auto operator<=>(const ShortAddress&, const ShortAddress&) = default;
};

/// Addresses are ordered by type, and then by key. Strings compare as unsigned bytes.
struct Address {
  std::uint32_t type = 0;  ///< name_id() of the actor type's first name, or 0 for no actor (a client).
  std::uint32_t zero = 0;
  std::uint64_t key = 0;      ///< An integer key, or the hash of `string_key`.
  StringKey string_key = {};  ///< Empty if the key is an integer.

  [[nodiscard]] static Address of(std::uint32_t type, const StringKey& key);
  constexpr operator ShortAddress() const { return {type, 0, key}; }

  friend constexpr bool operator==(const Address&, const Address&) = default;
  friend constexpr std::strong_ordering operator<=>(const Address& a, const Address& b) {
    if (a.type != b.type) return a.type <=> b.type;
    if (a.string_key.empty() && b.string_key.empty()) return a.key <=> b.key;
    const std::strong_ordering order = a.string_key.view() <=> b.string_key.view();
    return order != 0 ? order : a.key <=> b.key;
  }
};
static_assert(sizeof(ShortAddress) == 16 && sizeof(Address) == 80);

/// The valid keys of an actor type.
struct KeyRule {
  enum class Kind : std::uint32_t { integer, string, uuid };

  std::uint64_t first = 0;  ///< The range of integers, inclusive. It is empty for the other kinds.
  std::uint64_t last = UINT64_MAX;
  Kind kind = Kind::integer;
  std::uint32_t max_bytes = 0;  ///< The length of the longest string.

  [[nodiscard]] constexpr bool is_integer() const { return kind == Kind::integer; }
  [[nodiscard]] constexpr bool contains(std::uint64_t key) const { return first <= key && key <= last; }
  /// A string must be UTF-8 without control characters. A UUID must be in lower case.
  [[nodiscard]] bool contains(std::string_view key) const;
  [[nodiscard]] bool contains(const Address& actor) const {
    return actor.string_key.empty() ? contains(actor.key) : contains(actor.string_key.view());
  }
  /// Converts a key that a user wrote. Returns nullopt if it is invalid. Accepts a UUID in either case.
  [[nodiscard]] std::optional<Address> parse(std::uint32_t actor_type, std::string_view key) const;
  /// Returns text such as "an integer from 0 to 15".
  [[nodiscard]] std::string describe() const;
  /// Returns one valid key.
  [[nodiscard]] std::string example() const;
};

// An actor type can declare one of the next three as `using Keys = ...`. A client's message to another key is rejected
// before it is journaled.

/// The integers from `first` to `last`, inclusive. An actor's message to another key fails with TrapKind::invalid_key.
template <std::uint64_t first, std::uint64_t last>
struct Keys {
  static_assert(first <= last, "lockstep: Keys<first, last> requires first <= last");
  static constexpr KeyRule rule{first, last};
};

/// Strings of 1 to `max_bytes` bytes of UTF-8, without control characters. A handler that sends a message to another
/// key traps with TrapKind::invalid_key.
template <std::uint32_t max_bytes = max_key_bytes>
struct StringKeys {
  static_assert(max_bytes >= 1 && max_bytes <= max_key_bytes, "lockstep: StringKeys allows 1 to 64 bytes");
  static constexpr KeyRule rule{1, 0, KeyRule::Kind::string, max_bytes};
};

/// Like StringKeys, for UUIDs in the hyphenated form of RFC 9562. Upper case is converted to lower case.
struct UuidKeys {
  static constexpr KeyRule rule{1, 0, KeyRule::Kind::uuid, 36};
};

namespace detail {

/// The name and the id of the actor type GroupLink (lockstep/group_link.hpp).
inline constexpr const char* link_type_name = "lockstep.GroupLink";
inline constexpr std::uint32_t link_type = name_id(link_type_name);

/// Calls visit(name) for each earlier name that the pairs of a Renames list give to `name`, newest first.
constexpr void for_each_former_name(std::string_view name, std::span<const std::string_view> renames,
                                    const auto& visit) {
  for (std::size_t end = renames.size(); end != 0; end -= 2) {
    if (renames[end - 1] != name) continue;
    name = renames[end - 2];
    visit(name);
  }
}

template <class Actor>
constexpr std::string_view first_name_of() {
  std::string_view first_name = Actor::name;
  if constexpr (requires { typename Actor::Renames; })
    for_each_former_name(Actor::name, Actor::Renames::names, [&](std::string_view name) { first_name = name; });
  return first_name;
}

/// The id of an actor type. It comes from the type's first name, so a rename changes no address.
template <class Actor>
inline constexpr std::uint32_t actor_id = name_id(first_name_of<Actor>());

template <class Actor>
consteval KeyRule key_rule() {
  if constexpr (requires { typename Actor::Keys; }) {
    return Actor::Keys::rule;
  } else {
    return {};
  }
}

/// Formats the key in a name such as `bank.Branch/3` or `Book/AAPL`, without allocating. A string is put in quotes if
/// it has a character that could end the name, as in `Book/"BRK.B"`.
class PrintedKey {
 public:
  explicit PrintedKey(const Address& actor);
  [[nodiscard]] std::string_view view() const { return {text_, size_}; }

 private:
  char text_[2 * max_key_bytes + 2];
  std::size_t size_ = 0;
};

/// Returns a name such as `bank.Branch/3`.
[[nodiscard]] std::string actor_name(std::string_view type_name, const Address& actor);
/// Removes a key in the quotes of PrintedKey from the start of `text`, and returns it. Returns nullopt if there is
/// none.
[[nodiscard]] std::optional<std::string> take_quoted_key(std::string_view& text);

}  // namespace detail

template <class Actor, class Key>
struct RemoteRef;

/// The address of an actor of type `Actor`. Sending it a message that it does not handle is a compile error.
template <class Actor, class Key = std::uint64_t>
struct Ref {
  Key key = {};

  /// Returns true if the actor type allows this key.
  [[nodiscard]] bool is_valid() const { return detail::key_rule<Actor>().contains(address()); }

  /// Returns the untyped address. Its `string_key` is empty if the actor type does not allow this string or UUID.
  [[nodiscard]] constexpr Address address() const {
    constexpr KeyRule rule = detail::key_rule<Actor>();
    if constexpr (std::same_as<Key, StringKey>) {
      if constexpr (rule.is_integer())
        detail::compile_error<
            "{0} has integer keys; pass a number to ref(), or add `using Keys = lockstep::StringKeys<>;` to the type",
            Actor>();
      return rule.parse(detail::actor_id<Actor>, key).value_or(Address{detail::actor_id<Actor>});
    } else {
      if constexpr (!rule.is_integer())
        detail::compile_error<"{0} has string or UUID keys; pass a string to ref()", Actor>();
      return {detail::actor_id<Actor>, 0, key};
    }
  }

  /// Returns the actor with this type and key in another group (docs/guides/partitioning.md).
  [[nodiscard]] constexpr RemoteRef<Actor, Key> in(std::string_view group) const {
    return {*this, StringKey::of(group)};
  }
  /// Takes a string field of a message. An absent field gives an invalid name.
  template <class FieldString>
    requires requires(const FieldString* field) { field->string_view(); }
  [[nodiscard]] RemoteRef<Actor, Key> in(const FieldString* group) const {
    return in(group != nullptr ? std::string_view(group->string_view()) : std::string_view());
  }
};

/// The address of an actor in a named group. Only Context::call() accepts it.
template <class Actor, class Key = std::uint64_t>
struct RemoteRef {
  Ref<Actor, Key> actor = {};
  StringKey group = {};
};

/// A Ref to an actor whose type declares StringKeys or UuidKeys.
template <class Actor>
using StringRef = Ref<Actor, StringKey>;

/// Names an actor with an integer key. It neither creates the actor nor checks the key; see Ref::is_valid().
template <class Actor>
[[nodiscard]] constexpr Ref<Actor> ref(std::uint64_t key) {
  return {key};
}

/// The result has its own copy of `key`.
template <class Actor>
[[nodiscard]] constexpr StringRef<Actor> ref(std::string_view key) {
  return {StringKey::of(key)};
}

/// Takes a string field of a message. An absent field gives an invalid key.
template <class Actor, class FieldString>
  requires requires(const FieldString* field) { field->string_view(); }
[[nodiscard]] StringRef<Actor> ref(const FieldString* key) {
  return key != nullptr ? ref<Actor>(key->string_view()) : StringRef<Actor>{};
}

}  // namespace lockstep
