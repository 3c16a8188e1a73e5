// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What an operator may do on the admin port. SECURITY.md lists the requests of each role. All functions are pure.

#include <algorithm>
#include <array>
#include <cstdint>
#include <initializer_list>
#include <optional>
#include <ranges>
#include <string>
#include <string_view>
#include <utility>

#include "journal/format/operator_name.hpp"

namespace lockstep {

enum class OperatorRole : std::uint8_t { watch, read, backup, change };
inline constexpr std::array<std::string_view, 4> operator_role_names{"watch", "read", "backup", "change"};

class OperatorRoles {
 public:
  static constexpr const char* rule = "one or more of watch, read, backup and change, separated by commas";

  constexpr OperatorRoles() = default;
  constexpr OperatorRoles(std::initializer_list<OperatorRole> roles) {
    for (const OperatorRole role : roles) bits_ |= bit_of(role);
  }
  /// Returns nullopt unless `text` follows the rule.
  [[nodiscard]] static constexpr std::optional<OperatorRoles> parse(std::string_view text) {
    OperatorRoles roles;
    for (const auto word : std::views::split(text, ',')) {
      const auto* const found = std::ranges::find(operator_role_names, std::string_view(word));
      if (found == operator_role_names.end()) return std::nullopt;
      roles.bits_ |= bit_of(static_cast<OperatorRole>(found - operator_role_names.begin()));
    }
    return roles.bits_ != 0 ? std::optional(roles) : std::nullopt;
  }

  /// Every role includes `watch`, because each command finds the members in their status.
  [[nodiscard]] constexpr bool allow(OperatorRole role) const {
    return role == OperatorRole::watch ? bits_ != 0 : (bits_ & bit_of(role)) != 0;
  }
  [[nodiscard]] std::string text() const {
    std::string listed;
    for (std::size_t i = 0; i != operator_role_names.size(); ++i) {
      if ((bits_ & bit_of(static_cast<OperatorRole>(i))) == 0) continue;
      if (!listed.empty()) listed += ',';
      listed += operator_role_names[i];
    }
    return listed;
  }

 private:
  static constexpr unsigned bit_of(OperatorRole role) { return 1U << std::to_underlying(role); }

  unsigned bits_ = 0;
};

/// The holder of a token for the admin port. Without a name, it is nobody, and has no roles.
struct Operator {
  OperatorName name = {};
  OperatorRoles roles = {};
};

inline constexpr OperatorRoles all_operator_roles{OperatorRole::watch, OperatorRole::read, OperatorRole::backup,
                                                  OperatorRole::change};

// The holders of the local token, of [admin] token_file and of [backup] token_file.
inline constexpr Operator local_operator{*OperatorName::parse("local"), all_operator_roles};
inline constexpr Operator admin_operator{*OperatorName::parse("admin"), all_operator_roles};
inline constexpr Operator backup_operator{*OperatorName::parse("backup"), {OperatorRole::backup}};

}  // namespace lockstep
