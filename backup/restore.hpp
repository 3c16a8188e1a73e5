// SPDX-License-Identifier: Apache-2.0
#pragma once
/// Computes the state at a point of a journal, perhaps without some requests, and starts a new history from it.
///
/// The journal is always replayed as it was, and checked against its recorded hashes. From the first batch that is cut
/// or loses a request, a second copy of the state runs the changed batches, and the replies of the two are compared.
///
/// The result is the data directory of a standalone node. It has a new cluster ID and no sessions, and its streams
/// reset every subscriber. It keeps timers, calls, undelivered messages and idempotency keys. Blocking.

#include <functional>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "replay/debugger/doubted_requests.hpp"
#include "replay/debugger/request_log.hpp"

namespace lockstep {

struct RestorePlan {
  Position end;
  std::vector<std::uint64_t> without = {};  ///< Sequence numbers of the requests to leave out, ascending.
  std::set<std::pair<Requester, std::uint64_t>> attempts = {};  ///< Their requesters and request numbers.
  std::uint64_t first_changed = UINT64_MAX;                     ///< The first batch that differs from the journal.

  /// `before` is the text of a position, or empty for the end. `directory` must cover all releases.
  [[nodiscard]] static Result<RestorePlan> make(const DataDirectory& directory, const std::string& before,
                                                std::vector<std::uint64_t> without);
};

struct RestoreOptions {
  std::string to;       ///< An existing directory, which receives the result.
  std::string scratch;  ///< An existing directory. The releases pass the changed state to each other in it.
  /// Called for each request that now has another outcome than the one in `original`. One that was left out has the
  /// kind "left_out". If the replay has differed from the recorded hashes, `original` has the kind "unknown".
  std::function<void(const LoggedRequest& original, const RequestOutcome& now)> on_difference;
  std::function<void(std::uint64_t seq)> on_progress = {};
  /// Called if the replay differs from the recorded hashes. Returns true if the restore may continue with a break.
  std::function<bool(const DoubtedRequests&)> confirm_break = {};
};

struct Restored {
  Verification verification;
  std::optional<ClusterId> cluster_id = {};  ///< Unset if a later release has to continue.
  HistoryBreak last_break = {};
};

/// Does the part of a restore that belongs to the release of `directory`. Call it for each release in turn, from the
/// one that has the first changed batch or else the end. Fails with ErrorCode::diverged if a recorded hash differs
/// and the break is not confirmed.
/// Fails with ErrorCode::usage if a GroupLink would no longer accept all that another group has delivered.
[[nodiscard]] Result<Restored> restore_release(const DataDirectory& directory, const Application& application,
                                               const RestorePlan& plan, const RestoreOptions& options);

}  // namespace lockstep
