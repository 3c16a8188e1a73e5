// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor type can export the sum of a field over all its actors as a Prometheus gauge (docs/guides/monitoring.md).
///
///     struct Book {
///       std::int64_t volume = 0;
///       lockstep::Map<std::uint64_t, Order> orders;
///       using Metrics = lockstep::Metrics<lockstep::Sum<"shop_volume", &Book::volume>,
///                                         lockstep::Sum<"shop_open_orders", &Book::orders>>;
///     };
///
/// The sums are derived from the state, so every member has them, also after a restart. They are not hashed, saved or
/// part of the manifest. Each commit adds its own change, so a scrape visits no actor.

#include <algorithm>
#include <array>
#include <concepts>
#include <cstddef>
#include <cstring>
#include <new>
#include <string_view>
#include <type_traits>

#include "lockstep/fixed.hpp"
#include "lockstep/migrate.hpp"

namespace lockstep {

/// Declares a metric with the label `type`. `path` is a field of the actor, followed by fields of nested structs. The
/// last field is an integer, a bool, a Fixed, or a container, which counts as its size.
template <detail::NameLiteral name, auto... path>
struct Sum {};

/// Lists an actor type's metrics. Each is a lockstep::Sum.
template <class... Sums>
struct Metrics {};

/// The type-erased description of a Sum.
struct MetricType {
  std::string_view name = {};
  /// Returns one actor's share, in units. `root` is its struct, and `copy` is that struct or an unaligned copy of it.
  Int128 (*read)(const std::byte* root, const std::byte* copy) = nullptr;
  double units_per_one = 1;
};

namespace detail {

template <class Field>
inline constexpr unsigned decimals_of_field = 0;
template <unsigned digits>
inline constexpr unsigned decimals_of_field<Fixed<digits>> = digits;

template <class Field>
[[nodiscard]] Int128 summand_of(const Field& field) {
  if constexpr (std::integral<Field> || std::same_as<Field, Int128>) {
    return field;
  } else if constexpr (requires { field.units(); }) {
    return field.units();
  } else if constexpr (Container<Field> && requires { field.size(); }) {
    return field.size();  // A container stores its size in itself, and not in the arena.
  } else {
    static_assert(sizeof(Field) == 0,
                  "lockstep: the field of a Sum must be an integer, a bool, a Fixed or a container; a sum of "
                  "floating-point numbers would drift");
    return 0;
  }
}

/// Implements the rule at https://prometheus.io/docs/concepts/data_model/.
[[nodiscard]] consteval bool is_metric_name(std::string_view name) {
  const auto is_digit = [](char c) { return c >= '0' && c <= '9'; };
  const auto is_allowed = [&](char c) { return is_digit(c) || c == '_' || ((c | 32) >= 'a' && (c | 32) <= 'z'); };
  return !name.empty() && !is_digit(name.front()) && std::ranges::all_of(name, is_allowed);
}

template <class Actor, class Declaration>
struct MetricReader;
template <class Actor, NameLiteral name, auto... path>
struct MetricReader<Actor, Sum<name, path...>> {
  static_assert(is_metric_name(name.text) && !std::string_view(name.text).starts_with("lockstep_"),
                "lockstep: the name of a Sum may have only letters, digits and underscores, and must not start with a "
                "digit or with lockstep_");
  using Field = std::remove_cvref_t<decltype((std::declval<const Actor&>().*....*path))>;

  static Int128 read(const std::byte* root, const std::byte* copy) {
    const Actor& actor = *reinterpret_cast<const Actor*>(root);
    const Field& field = (actor.*....*path);
    alignas(Field) std::byte value[sizeof(Field)];
    std::memcpy(value, copy + (reinterpret_cast<const std::byte*>(&field) - root), sizeof value);
    return summand_of(*std::launder(reinterpret_cast<const Field*>(value)));
  }

  static constexpr MetricType type{name.text, read, static_cast<double>(power_of_ten(decimals_of_field<Field>))};
};

template <class Actor>
concept HasMetrics = requires { typename Actor::Metrics; };

template <class Actor, class List = typename Actor::Metrics>
struct MetricTable;
template <class Actor, class... Sums>
struct MetricTable<Actor, Metrics<Sums...>> {
  static constexpr std::array<MetricType, sizeof...(Sums)> value{MetricReader<Actor, Sums>::type...};
  static_assert(((std::ranges::count(value, MetricReader<Actor, Sums>::type.name, &MetricType::name) == 1) && ...),
                "lockstep: two Metrics of an actor type have the same name; rename one");
};

}  // namespace detail
}  // namespace lockstep
