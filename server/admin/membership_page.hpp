// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The admin page by which members are changed: POST /cluster/add?node=4&address=HOST:PORT, /cluster/promote?node=4,
/// /cluster/remove?node=2[&below_three=yes], /cluster/transfer[?to=3]; and GET /cluster, which says what became of the
/// last change. A POST answers when the change is over, or says `waiting` after a while: /cluster is then to be asked.
///
///     {"schema":"lockstep.cluster.change/1","change":7,"outcome":"done","message":"...","leader":0,"batch":4711}
///
/// Any thread; blocks for up to `membership_page_wait_ms`.

#include <map>
#include <string>

#include "runtime/cluster/membership/membership_changer.hpp"

namespace lockstep::cluster {

/// Less than the admin server gives an answer.
inline constexpr int membership_page_wait_ms = 1'000;

[[nodiscard]] std::string_view outcome_name(MembershipReply::Outcome outcome);

/// Reads what is wanted. Refuses an unknown verb, a parameter that it does not have, and a value that cannot be meant.
[[nodiscard]] Result<MembershipRequest> read_membership_request(const std::string& verb,
                                                                const std::map<std::string, std::string>& parameters);

/// Asks the desk; an empty verb asks for what became of the last change.
[[nodiscard]] std::string membership_page(MembershipChanger& changer, const std::string& verb,
                                          const std::map<std::string, std::string>& parameters);

}  // namespace lockstep::cluster
