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
///
/// An actor struct may also have one handler that runs once for each migrated actor, after the upgrade and before any
/// other message to that actor. It can set timers, send messages and stop the actor:
///
///     void upgraded(lockstep::From<1>, lockstep::Context& cx) { cx.every<Accrue>(24h); }

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "lockstep/detail/compile_error.hpp"

namespace lockstep {

/// The first parameter of migrate() and upgraded(). They run only for the upgrade from `Release` to `Release + 1`.
template <std::uint32_t Release>
struct From {
  static_assert(Release != 0, "lockstep: release numbers start at 1");
};

/// Lists the names from the previous release that an upgrade may drop. A name is a field of this struct or an
/// enumerator of such a field. In an actor struct, it can also be a message type that the actor no longer accepts or
/// publishes, such as "bank.Deposit". If the actor has no handler for that message, the upgrade cancels its timers.
template <detail::NameLiteral... Names>
struct Retires {
  static constexpr std::array<std::string_view, sizeof...(Names)> names{Names.text...};
};

/// Lists the names that changed since the previous release, so that an upgrade keeps the values. Each old name is
/// followed by its new name. A name is a field of this struct or an enumerator of such a field.
///
/// In an actor struct, a pair can also rename the actor type. Keep such pairs in all later releases, oldest first,
/// because actors are stored under their type's first name.
template <detail::NameLiteral... Names>
struct Renames {
  static_assert(sizeof...(Names) % 2 == 0, "lockstep: Renames takes pairs of an old name and a new name");
  static constexpr std::array<std::string_view, sizeof...(Names)> names{Names.text...};
};

}  // namespace lockstep
