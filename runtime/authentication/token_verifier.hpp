// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Moves the verification of signed tokens off the client I/O threads, the first of which also runs Raft.
///
///     TokenQueue (one per client I/O thread) ── tokens ──▶ TokenVerifier (one per node, on its own thread)
///                                            ◀─ results ──
///
/// A connection has at most one token in the queue. The queue takes turns among the clients' IP addresses and keeps
/// only a few tokens in the ring, so a flood from one address delays another address by only a few verifications.

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "base/metrics.hpp"
#include "runtime/authentication/client_identity.hpp"
#include "runtime/authentication/signed_token.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/turn_queue.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class ClientAccess;

/// What one TokenQueue shares with the TokenVerifier.
struct TokenChannel {
  static constexpr std::size_t max_outstanding = 8;
  struct Result {
    std::uint64_t serial;
    VerifiedToken token;
  };

  ByteRing tokens{2 * max_outstanding * max_signed_token_bytes};  ///< Each frame is a ClientOrigin::serial and a token.
  ByteRing results{4 * max_outstanding * sizeof(Result)};
  /// The verifier's time minus the monotonic time, at its latest poll. Relaxed, because it publishes no other data.
  std::atomic<std::int64_t> time_offset_ns = 0;
};

/// Call add_channel() before the first poll. outcomes() is thread-safe.
class TokenVerifier final : public Agent {
 public:
  /// Returns the Unix time at which tokens are checked. Unlike Now::real_ns, it must advance on a member that has no
  /// cluster time, because expired tokens would otherwise be valid there.
  using ReadTime = std::function<std::int64_t()>;

  /// `access` must have a JWKS file, and must outlive this object.
  TokenVerifier(const ClientAccess& access, const HashSecret& hash_secret, ReadTime read_time)
      : access_(access), hash_secret_(hash_secret), read_time_(std::move(read_time)) {}

  /// Returns the channel for one more client I/O thread. `steady_ns` is the current monotonic time.
  [[nodiscard]] TokenChannel& add_channel(std::int64_t steady_ns);
  /// Returns the number of verifications that had this outcome.
  [[nodiscard]] std::uint64_t outcomes(Authentication outcome) const {
    return outcomes_[std::to_underlying(outcome)].value();
  }

  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }
  [[nodiscard]] bool may_have_work() const override;

 private:
  void verify_next(TokenChannel& channel, std::int64_t time_ns);

  const ClientAccess& access_;
  HashSecret hash_secret_;
  ReadTime read_time_;
  std::deque<TokenChannel> channels_;
  std::int64_t deadline_ns_ = 0;
  Counter outcomes_[authentication_count];
};

/// Client I/O thread only, except has_results().
class TokenQueue {
 public:
  explicit TokenQueue(TokenChannel& channel) : channel_(channel) {}

  /// Returns the result for this connection and token, once. If there is none yet, queues the token. The token must
  /// have at most max_signed_token_bytes.
  [[nodiscard]] std::optional<VerifiedToken> verify(ClientIdentity& client, std::string_view token);
  /// Discards the connection's token or result.
  void forget(const ClientIdentity& client);

  /// Returns a connection whose result has just arrived, or null.
  [[nodiscard]] ClientIdentity* next_verified();
  /// Passes queued tokens to the verifier, and returns their number.
  int submit();
  [[nodiscard]] bool can_submit() const { return !waiting_.empty() && outstanding_ != TokenChannel::max_outstanding; }
  [[nodiscard]] bool has_results() const { return channel_.results.has_frames(); }

  /// Returns the Unix time with which to compare a token's expiry.
  [[nodiscard]] std::int64_t time_ns(const Now& now) const {
    return std::max(now.real_ns, now.steady_ns + channel_.time_offset_ns.load(std::memory_order_relaxed));
  }

 private:
  struct Attempt {
    ClientIdentity* client;
    std::string token;
    std::optional<VerifiedToken> result = {};
    TurnLink<Attempt> turn = {};
  };

  TokenChannel& channel_;
  std::map<std::uint64_t, Attempt> attempts_;   ///< By ClientOrigin::serial.
  TurnQueue<Attempt, &Attempt::turn> waiting_;  ///< The attempts that have not been submitted.
  std::size_t outstanding_ = 0;
};

}  // namespace lockstep
