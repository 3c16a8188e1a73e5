// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Declarations that tell an upgrade how to convert the state of the previous release. The actor struct and any struct
/// inside it may use them. docs/reference/migration.md lists the changes that need no declaration.
///
///     struct Account {
///       std::int64_t micros = 0;
///       lockstep::String holder;
///       using Renames = lockstep::Renames<"owner", "holder">;
///       using Retires = lockstep::Retires<"cents">;
///       void migrate(lockstep::From<1>, lockstep::StateView old) {
///         micros = old["cents"].as<std::int64_t>() * 10'000;
///       }
///     };
///
/// A migrate() hook runs once for each stored value, after the other fields have been converted. Its result must depend
/// only on `old`. Hooks of different actors may run concurrently. An exception cancels the upgrade.

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

namespace lockstep {

/// The first parameter of a migrate() hook. The hook runs only in the upgrade from `Release` to `Release + 1`.
template <std::uint32_t Release>
struct From {
  static_assert(Release != 0, "lockstep: release numbers start at 1");
};

namespace detail {

template <std::size_t Size>
struct NameLiteral {
  consteval NameLiteral(const char (&literal)[Size]) {
    for (std::size_t i = 0; i < Size; ++i) text[i] = literal[i];
  }
  char text[Size] = {};
};

}  // namespace detail

/// Lists the names from the previous release that an upgrade may drop. A name is a field of this struct or an
/// enumerator of such a field. In an actor struct, it can also be a message type that the actor no longer accepts or
/// publishes, such as "bank.Deposit".
template <detail::NameLiteral... Names>
struct Retires {
  static constexpr std::array<std::string_view, sizeof...(Names)> names{Names.text...};
};

/// Lists the names that changed since the previous release, so that an upgrade keeps the values. Each old name is
/// followed by its new name. A name is a field of this struct or an enumerator of such a field.
template <detail::NameLiteral... Names>
struct Renames {
  static_assert(sizeof...(Names) % 2 == 0, "lockstep: Renames takes pairs of an old name and a new name");
  static constexpr std::array<std::string_view, sizeof...(Names)> names{Names.text...};
};

}  // namespace lockstep
