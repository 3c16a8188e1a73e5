// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists the requests whose results a break may change (journal/format/history_break.hpp), so that an operator can
/// decide on it. The replies come from a replay or from the evidence of a bundle. Blocking; not thread-safe.

#include <deque>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "replay/core/evidence.hpp"
#include "replay/debugger/request_log.hpp"
#include "runtime/executor/diagnostics/observers.hpp"

namespace lockstep {

using RepliesBySeq = std::map<std::uint64_t, RequestOutcome>;

struct DoubtedRequest {
  std::uint64_t seq = 0;
  std::uint64_t session = 0;
  Principal principal = anonymous;
  std::string actor = {};
  std::string message = {};
  std::string told = {};  ///< The reply that the client got. Empty if it is unknown.
  std::string now = {};   ///< The reply in the state that would continue. Empty if it is unknown.
};

struct DoubtedRequests {
  static constexpr std::size_t max_listed = 4096;

  HistoryBreak range = {};
  std::vector<DoubtedRequest> first = {};
  bool is_complete = false;  ///< `first` has every request of `range`.

  /// Returns a few lines that name the range, the actors, and the first requests that are not known to be unchanged.
  [[nodiscard]] std::string text() const;
};
void to_json(nlohmann::json& out, const DoubtedRequests& doubted);
void from_json(const nlohmann::json& in, DoubtedRequests& doubted);

/// Reads the first requests of `range` from the journal. Sets their field `now` from `replies`.
[[nodiscard]] Result<DoubtedRequests> list_doubted(const DataDirectory& directory, const HistoryBreak& range,
                                                   const RepliesBySeq& replies);

/// Returns the replies to the first requests of `range`, as far as `evidence` has them.
[[nodiscard]] RepliesBySeq recorded_replies(const Evidence& evidence, const HistoryBreak& range);

/// Returns the replies in `range` that the member of `directory` has sent to clients, as far as the evidence of its
/// bundles has them. `directory` must cover all releases, and may itself be a bundle.
[[nodiscard]] std::map<std::uint64_t, std::string> told_replies(const DataDirectory& directory,
                                                                const HistoryBreak& range);

/// Keeps the first replies that a replay has computed since its hashes last matched the recorded ones.
class UnverifiedReplies final : private DeliveryObserver {
 public:
  /// Observes the only executor of `replayer`, until another observer replaces this one.
  explicit UnverifiedReplies(Replayer& replayer);
  ~UnverifiedReplies() { replayer_.execution().executor(0).observe_deliveries(nullptr); }
  UnverifiedReplies(const UnverifiedReplies&) = delete;
  UnverifiedReplies& operator=(const UnverifiedReplies&) = delete;

  /// Lists the requests from the last equal hash up to `last_batch`.
  [[nodiscard]] Result<DoubtedRequests> list(std::uint64_t last_batch) const;

 private:
  struct Reply {
    std::uint64_t batch;
    std::uint64_t seq;
    RequestOutcome outcome;
  };
  void replied(std::uint64_t seq, const EffectHeader& reply) override;

  Replayer& replayer_;
  std::deque<Reply> replies_;
};

}  // namespace lockstep
