// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Admin endpoints for membership changes: POST /cluster/add?node=4&address=HOST:PORT, /cluster/promote?node=4,
/// /cluster/remove?node=2[&below_three=yes] and /cluster/transfer[?to=3]. If a POST returns the outcome `waiting`, poll
/// GET /cluster for the result.
///
///     {"schema":"lockstep.cluster.change/1","change":7,"outcome":"done","message":"...","leader":0,"batch":4711}
///
/// Thread-safe. Blocks for up to `membership_wait_ms`.

#include <map>
#include <string>

#include "runtime/cluster/membership/membership_changer.hpp"

namespace lockstep::cluster {

/// How long a POST waits for the change to finish. Must be less than the admin server's connection timeout.
inline constexpr int membership_wait_ms = 1'000;

[[nodiscard]] std::string_view outcome_name(MembershipReply::Outcome outcome);

/// Parses a request. Rejects unknown verbs, unknown parameters and invalid values.
[[nodiscard]] Result<MembershipRequest> read_membership_request(const std::string& verb,
                                                                const std::map<std::string, std::string>& parameters);

/// Submits a request and returns its outcome as JSON. An empty verb returns the outcome of the last request.
[[nodiscard]] std::string handle_membership_request(MembershipChanger& changer, const std::string& verb,
                                                    const std::map<std::string, std::string>& parameters);

}  // namespace lockstep::cluster
