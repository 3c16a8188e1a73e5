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
/// bits, a bool, an enum, a Fixed, a Time or a Duration. An index has at most four fields.
///
/// Indexes are derived from the state. They are not hashed, saved or part of the manifest. Each takes 160 bytes for
/// each actor, and O(log n) time when one of its fields changes.

#include <algorithm>
#include <array>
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
#include "lockstep/trap.hpp"

namespace lockstep {

/// Lists an actor type's indexes. Each is a lockstep::Index (lockstep/table.hpp).
template <class... Declarations>
struct Indexes {};

namespace detail {

inline constexpr std::size_t max_index_fields = 4;

/// The values of an index's fields, encoded so that they compare as unsigned integers.
using SortKey = std::array<std::uint64_t, max_index_fields>;

struct IndexEntry {
  std::uint32_t actor_type = 0;
  std::uint32_t index = 0;  ///< The position of the index in the type's Indexes.
  SortKey values = {};
  Address actor = {};
  friend auto operator<=>(const IndexEntry&, const IndexEntry&) = default;
};

/// Returns the SortKey of an actor. `root` is its struct. The values are read from `copy`, which is that struct or an
/// unaligned copy of it.
using SortKeyFunction = SortKey (*)(const std::byte* root, const std::byte* copy);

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
  } else if constexpr (std::integral<Field> && sizeof(Field) <= sizeof(std::uint64_t)) {
    return static_cast<std::uint64_t>(value) + (std::is_signed_v<Field> ? std::uint64_t{1} << 63U : 0);
  } else {
    static_assert(sizeof(Field) == 0,
                  "lockstep: a field in an actor's Indexes must be an integer of up to 64 bits, a bool, an enum, a "
                  "Fixed, a Time or a Duration");
    return 0;
  }
}

template <class Column>
[[nodiscard]] constexpr std::uint64_t sortable_in(const typename Column::Type& value) {
  return Column::is_descending ? ~sortable(value) : sortable(value);
}

template <class Actor, class Column>
[[nodiscard]] std::uint64_t read_sortable(const std::byte* root, const std::byte* copy) {
  const auto& field = Column::of(*reinterpret_cast<const Actor*>(root));
  typename Column::Type value;
  std::memcpy(static_cast<void*>(&value), copy + (reinterpret_cast<const std::byte*>(&field) - root), sizeof value);
  return sortable_in<Column>(value);
}

template <class Actor, class Columns>
struct SortKeyReader;
template <class Actor, class... Columns>
struct SortKeyReader<Actor, std::tuple<Columns...>> {
  static_assert(sizeof...(Columns) <= max_index_fields, "lockstep: an index over actors may have at most four fields");
  static SortKey read(const std::byte* root, const std::byte* copy) {
    return {read_sortable<Actor, Columns>(root, copy)...};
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
  /// Returns the first entry of the same index at or after `from`, or null.
  [[nodiscard]] virtual const IndexEntry* next(const IndexEntry& from, bool is_inclusive) const = 0;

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
        : source_(range.source_), at_(source_->next(range.first_, true)), last_(range.last_) {}

    [[nodiscard]] Key operator*() const {
      if constexpr (std::same_as<Key, std::string_view>) {
        return at_->actor.string_key.view();
      } else {
        return at_->actor.key;
      }
    }
    Iterator& operator++() {
      at_ = source_->next(*at_, false);
      return *this;
    }
    Iterator operator++(int) { return std::exchange(*this, ++Iterator(*this)); }
    bool operator==(std::default_sentinel_t) const { return at_ == nullptr || at_->values > last_; }
    bool operator==(const Iterator& other) const { return at_ == other.at_; }

   private:
    const detail::IndexSource* source_ = nullptr;
    const detail::IndexEntry* at_ = nullptr;
    detail::SortKey last_ = {};
  };

  IndexRange() = default;
  IndexRange(const detail::IndexSource& source, std::uint32_t actor_type, std::uint32_t index)
      : source_(&source), first_{actor_type, index} {}

  [[nodiscard]] Iterator begin() const { return Iterator(*this); }
  [[nodiscard]] std::default_sentinel_t end() const { return {}; }

  // The following functions take values for the first fields of the index, or for all of them. Their bounds are
  // inclusive, and follow the order of the index: from() of a descending field takes the highest value. An integer that
  // its field cannot hold traps with TrapKind::misuse.

  /// Returns the part of this range that starts with the given values.
  [[nodiscard]] IndexRange from(const auto&... values) const {
    IndexRange part = *this;
    if (const detail::IndexEntry first{first_.actor_type, first_.index, bound(0, values...)}; first > first_)
      part.first_ = first;
    return part;
  }
  /// Returns the part of this range that ends with the given values.
  [[nodiscard]] IndexRange through(const auto&... values) const {
    IndexRange part = *this;
    part.last_ = std::min(last_, bound(UINT64_MAX, values...));
    return part;
  }
  [[nodiscard]] IndexRange equal_range(const auto&... values) const { return from(values...).through(values...); }
  /// Like from() with a value for each field, but also skips the equal actors with a lower key. To page through many
  /// equal values, give the client the key and the values of the first actor that did not fit.
  [[nodiscard]] IndexRange from_actor(Key key, const auto&... values) const {
    static_assert(sizeof...(values) == std::tuple_size_v<Columns>,
                  "lockstep: from_actor() takes a key and a value for each field of the index");
    detail::IndexEntry first{first_.actor_type, first_.index, bound(0, values...), {first_.actor_type}};
    if constexpr (std::same_as<Key, std::string_view>) {
      first.actor.string_key = StringKey::of(key.substr(0, std::min(max_key_bytes, key.find('\0'))));
    } else {
      first.actor.key = key;
    }
    IndexRange part = *this;
    part.first_ = std::max(first_, first);
    return part;
  }

 private:
  /// Returns the SortKey of `values`, with `filler` for each further field.
  template <class... Values>
  [[nodiscard]] static detail::SortKey bound(std::uint64_t filler, const Values&... values) {
    static_assert(sizeof...(Values) <= std::tuple_size_v<Columns>,
                  "lockstep: the bound has more values than its index");
    detail::SortKey key{filler, filler, filler, filler};
    [&]<std::size_t... field>(std::index_sequence<field...>) {
      ((key[field] = encode<std::tuple_element_t<field, Columns>>(values)), ...);
    }(std::index_sequence_for<Values...>{});
    return key;
  }
  template <class Column, std::convertible_to<typename Column::Type> Value>
  [[nodiscard]] static std::uint64_t encode(const Value& value) {
    const auto field = static_cast<typename Column::Type>(value);
    if constexpr (std::integral<Value> && std::integral<typename Column::Type>) {
      if (std::cmp_not_equal(+field, +value))
        detail::trap(TrapKind::misuse, "a bound of by() is outside the range of its field's type");
    }
    return detail::sortable_in<Column>(field);
  }

  const detail::IndexSource* source_ = nullptr;
  detail::IndexEntry first_;
  detail::SortKey last_{UINT64_MAX, UINT64_MAX, UINT64_MAX, UINT64_MAX};
};

}  // namespace lockstep
