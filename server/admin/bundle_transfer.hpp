// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Downloads part of a member's newest divergence bundle through its admin port. A bundle is the diagnostic data that a
/// member saves when replicas disagree. Only its state hashes and its evidence file, which records recent handler
/// calls, are transferred. Its snapshot and journal stay on the member. Blocking and thread-safe.
///
///     GET /bundle                              the bundle's name, the size of its evidence, and its last checkpoints
///     GET /bundle/evidence?name=NAME&offset=N  a part of the evidence
///
/// Status 410 means that the member has no such bundle.

#include <string>

#include "replay/core/replica_pair.hpp"
#include "server/admin/admin_client.hpp"
#include "server/admin/http.hpp"

namespace lockstep {

[[nodiscard]] HttpResponse answer_bundle_request(const std::string& data, const HttpRequest& request);

[[nodiscard]] Result<RemoteBundle> fetch_bundle(const AdminAddress& at);

}  // namespace lockstep
