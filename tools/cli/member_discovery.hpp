// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the admin addresses of all members from any one of them. Blocking; thread-safe.
///
/// A member's list of addresses is only a hint, and must not make a command send its token to anyone else. A listed
/// address therefore never has weaker security than the address that the user named. It is used only if the node there
/// is the expected member of the same cluster. It carries the public key of the named member, with which the admin
/// client checks it before each use of the operator's token.

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "server/admin/node_status.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// Whether to list the members that the user did not name, and that do not answer now. Their cluster is then
/// unknown, so only a command that changes nothing may keep them.
enum class SilentMembers : bool { omit, keep };

struct Discovery {
  /// Returns nullopt if the node does not answer, or fails verification. It is called on several threads.
  std::function<std::optional<NodeStatus>(const AdminAddress&)> read_status;
  /// The user has chosen the CAs. Only they may vouch for a member that a node without TLS lists.
  bool has_own_authority = false;
  SilentMembers silent = SilentMembers::omit;
};

/// Returns `named`, followed by the other members. A single address may be that of a load balancer, so it gives way to
/// the member's own address if that works.
[[nodiscard]] std::vector<AdminAddress> discover_members(const std::vector<AdminAddress>& named,
                                                         const Discovery& discovery);

/// Returns `given`, which is the value of --admin. If that is empty, returns the addresses in LOCKSTEP_ADMIN, or else
/// those of the running `dev` cluster. Fails with ErrorCode::usage if there are none.
[[nodiscard]] Result<std::vector<AdminAddress>> given_or_default_admins(const std::vector<std::string>& given);

/// Runs discover_members() on the result of given_or_default_admins().
[[nodiscard]] Result<std::vector<AdminAddress>> find_members(const std::vector<std::string>& given,
                                                             SilentMembers silent = SilentMembers::omit);

/// Returns the address of the member that accepts requests. If there is none, returns that of the first member.
[[nodiscard]] Result<AdminAddress> find_leader_admin(const std::vector<std::string>& given);

/// Returns the addresses as text for people.
[[nodiscard]] std::vector<std::string> address_texts(const std::vector<AdminAddress>& addresses);

class Unfencer;
/// Returns the means to plan and take recovery steps on the members at these admin addresses.
[[nodiscard]] Unfencer unfencer_for(std::vector<AdminAddress> members);

}  // namespace lockstep
