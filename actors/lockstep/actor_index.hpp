// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor type can declare ordered indexes over its actors. A GlobalQuery reads them by range.
///
///     struct Player {
///       std::int64_t score = 0;
///       using Indexes = lockstep::Indexes<lockstep::Index<"score", lockstep::descending<&Player::score>>>;
///     };
///     for (const std::uint64_t key : q.by<Player, "score">() | std::views::take(10)) ...
///
/// An index sorts the actors by the given fields of their struct, and then by key. A field is an integer of up to 64
/// bits, a float, a double, a bool, an enum, a Fixed, a Time, a Duration, a String, a FixedString or a StringKey.
/// Strings compare as unsigned bytes. NaN is greater than infinity.
///
/// Indexes are derived from the state. They are not hashed, saved or part of the manifest. Each holds a copy of its
/// fields and of the key for each actor, and takes O(log n) time when one of its fields changes.

#include <algorithm>
#include <array>
#include <bit>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <iterator>
#include <ranges>
#include <span>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>

#include "lockstep/address.hpp"
#include "lockstep/detail/canonical_nan.hpp"
#include "lockstep/detail/sort_key.hpp"
#include "lockstep/detail/stored_containers.hpp"
#include "lockstep/fixed_string.hpp"
#include "lockstep/string.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

/// Lists an actor type's indexes. Each is a lockstep::Index (lockstep/table.hpp).
template <class... Declarations>
struct Indexes {};

namespace detail {

struct IndexId {
  std::uint32_t actor_type = 0;
  std::uint32_t index = 0;  ///< The position of the index in the type's Indexes.
  friend auto operator<=>(const IndexId&, const IndexId&) = default;
};

/// Reads the blocks of an actor's long Strings.
class TextSource {
 public:
  /// The result is valid until the next call.
  [[nodiscard]] virtual std::string_view read(BlockRef block, std::size_t bytes) const = 0;

 protected:
  ~TextSource() = default;
};

/// Sets `key` to the values of an actor's fields in one index. `root` is its struct. The values are read from `texts`
/// and from `copy`, which is that struct or an unaligned copy of it.
using SortKeyFunction = void (*)(const std::byte* root, const std::byte* copy, const TextSource& texts, SortKey& key);

template <class Field>
inline constexpr bool sorts_as_text = std::same_as<Field, String> || std::same_as<Field, StringKey>;
template <std::size_t Capacity>
inline constexpr bool sorts_as_text<FixedString<Capacity>> = true;

template <class Field>
[[nodiscard]] constexpr std::uint64_t sortable(const Field& value) {
  if constexpr (std::is_enum_v<Field>) {
    return sortable(std::to_underlying(value));
  } else if constexpr (requires { value.units(); }) {
    return sortable(value.units());
  } else if constexpr (requires { value.time_since_epoch(); }) {
    return sortable(value.time_since_epoch().count());
  } else if constexpr (requires { value.count(); }) {
    return sortable(value.count());
  } else if constexpr (std::floating_point<Field>) {
    constexpr std::uint64_t sign = std::uint64_t{1} << 63U;
    const auto bits = std::bit_cast<std::uint64_t>(value == 0 ? 0.0 : with_canonical_nan(static_cast<double>(value)));
    return (bits & sign) != 0 ? ~bits : bits | sign;
  } else if constexpr (std::integral<Field> && sizeof(Field) <= sizeof(std::uint64_t)) {
    return static_cast<std::uint64_t>(value) + (std::is_signed_v<Field> ? std::uint64_t{1} << 63U : 0);
  } else {
    static_assert(sizeof(Field) == 0,
                  "lockstep: a field in an actor's Indexes must be an integer of up to 64 bits, a bool, an enum, a "
                  "float, a double, a Fixed, a Time, a Duration, a String, a FixedString or a StringKey");
    return 0;
  }
}

template <class Column>
[[nodiscard]] constexpr std::uint64_t sortable_in(const typename Column::Type& value) {
  return Column::is_descending ? ~sortable(value) : sortable(value);
}

/// Appends the value of a field, or a bound for it. A text may be longer than its field can hold.
template <class Column>
  requires sorts_as_text<typename Column::Type>
void append_sortable(std::string_view text, SortKey& key) {
  key.append_text(text, Column::is_descending);
}
template <class Column, std::convertible_to<typename Column::Type> Value>
  requires(!sorts_as_text<typename Column::Type>)
void append_sortable(const Value& value, SortKey& key) {
  const auto field = static_cast<typename Column::Type>(value);
  if constexpr (std::integral<Value> && std::integral<typename Column::Type>) {
    if (std::cmp_not_equal(+field, +value))
      trap(TrapKind::misuse, "a bound of by() is outside the range of its field's type");
  }
  key.append_number(sortable_in<Column>(field));
}

template <class Actor, class Column>
void read_sortable(const std::byte* root, const std::byte* copy, [[maybe_unused]] const TextSource& texts,
                   SortKey& key) {
  constexpr bool is_string = std::same_as<typename Column::Type, String>;
  const auto& field = Column::of(*reinterpret_cast<const Actor*>(root));
  const std::byte* const stored = copy + (reinterpret_cast<const std::byte*>(&field) - root);
  std::conditional_t<is_string, StoredString, typename Column::Type> value;
  std::memcpy(static_cast<void*>(&value), stored, sizeof value);
  if constexpr (is_string) {
    if (value.size > StoredString::inline_bytes)
      return append_sortable<Column>(texts.read(value.data, value.size), key);
    const auto* const chars = reinterpret_cast<const char*>(stored + offsetof(StoredString, data));
    append_sortable<Column>(std::string_view(chars, value.size), key);
  } else if constexpr (sorts_as_text<typename Column::Type>) {
    append_sortable<Column>(value.view(), key);
  } else {
    key.append_number(sortable_in<Column>(value));
  }
}

template <class Actor, class Columns>
struct SortKeyReader;
template <class Actor, class... Columns>
struct SortKeyReader<Actor, std::tuple<Columns...>> {
  static void read(const std::byte* root, const std::byte* copy, const TextSource& texts, SortKey& key) {
    key.clear();
    (read_sortable<Actor, Columns>(root, copy, texts, key), ...);
  }
};

template <class Actor>
concept HasIndexes = requires { typename Actor::Indexes; };

template <class Actor, class List = typename Actor::Indexes>
struct IndexTable;
template <class Actor, class... Declarations>
struct IndexTable<Actor, Indexes<Declarations...>> {
  static_assert(!(Declarations::is_unique || ...),
                "lockstep: an index over actors cannot be unique; use lockstep::Index");
  static constexpr std::array<SortKeyFunction, sizeof...(Declarations)> functions{
      SortKeyReader<Actor, typename Declarations::Columns>::read...};
  static constexpr std::array<std::string_view, sizeof...(Declarations)> names{Declarations::name...};
  template <std::size_t index>
  using Columns = typename std::tuple_element_t<index, std::tuple<Declarations...>>::Columns;
};

/// Gives a GlobalQuery access to the indexes.
class IndexSource {
 public:
  /// Returns the first entry of an index at or after `from`, or an empty view. An entry is the bytes of a SortKey, and
  /// stays valid during the query.
  [[nodiscard]] virtual std::string_view next(IndexId index, std::string_view from, bool is_inclusive) const = 0;

 protected:
  ~IndexSource() = default;
};

}  // namespace detail

/// The result of GlobalQuery::by(): a lazy range of the keys of actors, in the order of an index. Each step takes
/// O(log n) time. A key is a std::uint64_t, or a std::string_view that stays valid during the query.
template <class Key, class Columns>
class IndexRange : public std::ranges::view_base {
 public:
  class Iterator {
   public:
    using value_type = Key;
    using difference_type = std::ptrdiff_t;

    Iterator() = default;
    explicit Iterator(const IndexRange& range)
        : source_(range.source_),
          index_(range.index_),
          at_(source_->next(index_, range.first_.view(), true)),
          last_(range.last_) {}

    [[nodiscard]] Key operator*() const {
      if constexpr (std::same_as<Key, std::string_view>) {
        return detail::SortKey::string_key_of(at_);
      } else {
        return detail::SortKey::integer_key_of(at_);
      }
    }
    Iterator& operator++() {
      at_ = source_->next(index_, at_, false);
      return *this;
    }
    Iterator operator++(int) { return std::exchange(*this, ++Iterator(*this)); }
    bool operator==(std::default_sentinel_t) const { return at_.empty() || is_beyond(at_, last_.view()); }
    bool operator==(const Iterator& other) const { return at_.data() == other.at_.data(); }

   private:
    const detail::IndexSource* source_ = nullptr;
    detail::IndexId index_;
    std::string_view at_;
    detail::SortKey last_;
  };

  IndexRange() = default;
  IndexRange(const detail::IndexSource& source, std::uint32_t actor_type, std::uint32_t index)
      : source_(&source), index_{actor_type, index} {}

  [[nodiscard]] Iterator begin() const { return Iterator(*this); }
  [[nodiscard]] std::default_sentinel_t end() const { return {}; }

  // The following functions take values for the first fields of the index, or for all of them. Their bounds are
  // inclusive, and follow the order of the index: from() of a descending field takes the highest value. An integer that
  // its field cannot hold traps with TrapKind::misuse. A text may have any length, and is copied.

  /// Returns the part of this range that starts with the given values.
  [[nodiscard]] IndexRange from(const auto&... values) const { return starting_at(bound(values...)); }
  /// Returns the part of this range that ends with the given values.
  [[nodiscard]] IndexRange through(const auto&... values) const {
    IndexRange part = *this;
    const detail::SortKey last = bound(values...);
    if (last.view().starts_with(last_.view()) || is_beyond(last_.view(), last.view())) part.last_ = last;
    return part;
  }
  [[nodiscard]] IndexRange equal_range(const auto&... values) const { return from(values...).through(values...); }
  /// Like from() with a value for each field, but also skips the equal actors with a lower key. To page through many
  /// equal values, give the client the key and the values of the first actor that did not fit.
  [[nodiscard]] IndexRange from_actor(Key key, const auto&... values) const {
    static_assert(sizeof...(values) == std::tuple_size_v<Columns>,
                  "lockstep: from_actor() takes a key and a value for each field of the index");
    detail::SortKey first = bound(values...);
    if constexpr (std::same_as<Key, std::string_view>) {
      first.append_bytes(key.substr(0, std::min(max_key_bytes, key.find('\0'))));
    } else {
      first.append_number(key);
    }
    return starting_at(first);
  }

 private:
  template <class... Values>
  [[nodiscard]] static detail::SortKey bound(const Values&... values) {
    static_assert(sizeof...(Values) <= std::tuple_size_v<Columns>,
                  "lockstep: the bound has more values than its index");
    detail::SortKey key;
    [&]<std::size_t... field>(std::index_sequence<field...>) {
      (detail::append_sortable<std::tuple_element_t<field, Columns>>(values, key), ...);
    }(std::index_sequence_for<Values...>{});
    return key;
  }
  /// Returns true if `entry` follows all entries that start with `last`.
  [[nodiscard]] static bool is_beyond(std::string_view entry, std::string_view last) {
    return entry.substr(0, last.size()) > last;
  }
  [[nodiscard]] IndexRange starting_at(const detail::SortKey& first) const {
    IndexRange part = *this;
    if (first.view() > first_.view()) part.first_ = first;
    return part;
  }

  const detail::IndexSource* source_ = nullptr;
  detail::IndexId index_;
  detail::SortKey first_;
  detail::SortKey last_;  // The range ends with the entries that start with these bytes.
};

}  // namespace lockstep
