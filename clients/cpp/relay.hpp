// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Relay carries the calls between groups and their outcomes, as a state machine without I/O or a clock. It keeps
/// nothing that must survive it, and several may run at once. docs/internals/links.md describes the protocol.
///
/// Each ordered pair of groups is one direction, which has at most one request in flight and holds at most one Deliver.
/// A group is also paired with itself, so that a call to the caller's own group completes.
///
///     read_receipt ──▶ fetch ── entries ──▶ deliver ── too early: wait and repeat
///           ▲           │ ▲ ◀── receipt ──────┘
///           │   nothing ▼ │ a change
///           └── 250 ms ─ idle
///
/// A step that a rate limit rejects is repeated after the wait. Any other failure leads back to the first step. When a
/// direction stops or works again, one more step tells its source, so that the group's own status shows it. Not
/// thread-safe.

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "clients/cpp/backoff.hpp"
#include "clients/cpp/session.hpp"
#include "lockstep/async_client.hpp"
#include "lockstep/group_link.hpp"

namespace lockstep {

/// The relay's connection to one group.
class RelayClient {
 public:
  /// These two functions have the guarantees of AsyncClient: each request completes once, perhaps with a timeout.
  [[nodiscard]] virtual ClientResult<std::uint64_t> send(wire::FrameKind kind, const Address& link,
                                                         std::uint32_t message_type,
                                                         std::span<const std::byte> payload) = 0;
  [[nodiscard]] virtual std::optional<AsyncClient::Completion> next_completion() = 0;
  /// Returns true if `link` has published since the last call. A wrong result only costs time.
  [[nodiscard]] virtual bool take_change(const Address& link) = 0;

 protected:
  ~RelayClient() = default;
};

struct DirectionStatus {
  enum class Fault : std::uint8_t {
    none,
    unavailable,    ///< A group does not answer, or has no room.
    clock,          ///< The destination's clock is more than a second behind the source's.
    misconfigured,  ///< A group has no GroupLink, or does not accept this client as its relay.
    diverged,       ///< The groups disagree about the entries that have crossed the link.
  };

  std::string from;
  std::string to;
  /// The destination is known to have every entry that was published before this instant.
  client::Instant complete_at;
  bool has_worked = false;       ///< Both ends of the link exist, and have been consistent.
  std::uint64_t open_calls = 0;  ///< The calls of `from` that await their outcome from `to`.
  std::uint64_t received_calls = 0;
  Fault fault = Fault::none;
  std::string problem = {};  ///< Describes the fault, and what to do.
};

class Relay {
 public:
  struct Group {
    std::string name;
    RelayClient* client;  ///< Must outlive the relay.
  };

  /// See client::Backoff for `jitter_seed`.
  Relay(std::vector<Group> groups, client::Instant now, std::uint32_t jitter_seed = 0);

  /// Handles the completed requests, and sends those that are due.
  void poll(client::Instant now);
  /// Returns the time by which poll() must be called again, unless a client has news earlier.
  [[nodiscard]] client::Instant deadline() const;

  [[nodiscard]] std::size_t directions() const { return directions_.size(); }
  [[nodiscard]] const DirectionStatus& status(std::size_t direction) const { return directions_[direction].status; }

 private:
  enum class Step : std::uint8_t { read_receipt, fetch, deliver, report };
  struct Direction {
    std::size_t from;  ///< This and the next field are indexes in groups_.
    std::size_t to;
    DirectionStatus status;
    client::Backoff backoff;
    Step step = Step::read_receipt;
    std::optional<std::uint64_t> request = {};  ///< The step's request, once it has been sent.
    client::Instant sent_at = {};
    client::Instant due_at = {};
    bool is_idle = false;  ///< A change makes the step due at once.
    bool has_change = false;
    link::Receipt receipt = {};
    client::Instant receipt_expires_at = {};
    bool is_receipt_fresh = false;  ///< The direction has neither delivered nor been idle since it read the receipt.
    bool suspects_divergence = false;
    int limited_attempts = 0;                         ///< How many times in a row a rate limit has rejected the step.
    link::State source_state = link::State::Running;  ///< As last seen.
    Reply delivery = {};

    /// Returns the group that the step's request goes to.
    [[nodiscard]] std::size_t group() const { return step == Step::fetch || step == Step::report ? from : to; }
    void continue_with(Step next, client::Instant at);
    void succeed();
    void restart(DirectionStatus::Fault fault, std::string problem, client::Instant now);
  };

  [[nodiscard]] Direction& reverse_of(const Direction& direction);
  void start_step(Direction& direction, client::Instant now);
  void finish_step(Direction& direction, ClientResult<Reply> result, client::Instant now);
  void on_error(Direction& direction, const ClientError& error, client::Instant now);
  void on_rate_limit(Direction& direction, const ClientError& error, client::Instant now);
  void on_refusal(Direction& direction, const link::Refused& refusal, client::Instant now);
  void on_fetched(Direction& direction, const link::Deliver& delivery, client::Instant now);
  void on_delivered(Direction& direction, const link::Receipt& receipt, client::Instant now);

  std::vector<Group> groups_;
  std::vector<Direction> directions_;  // Ordered by `from`, and then by `to`.
  MessageBuilder builder_{1024};
};

/// Resumes the link between two groups that disagree about its history. If it is interrupted, the link stays paused,
/// and a new LinkResumption finishes the work. Not thread-safe.
class LinkResumption {
 public:
  /// Sends a query or a request to a link of one group, and waits for the reply.
  using Ask = std::function<ClientResult<Reply>(wire::FrameKind, const Address& link, std::uint32_t message_type,
                                                std::span<const std::byte> payload)>;
  struct Group {
    std::string name;
    Ask ask;
  };
  /// The calls with the numbers from `first` to `last`.
  struct Range {
    std::uint64_t first = 1;
    std::uint64_t last = 0;

    [[nodiscard]] std::uint64_t size() const { return last + 1 - first; }
  };
  /// The calls of one group to the other on which the two may disagree.
  struct Doubts {
    std::vector<Range>
        lost_by_callee;    ///< The caller's group has their outcomes, but the callee's group has not run them.
    Range lost_by_caller;  ///< The callee's group has run them, but the caller's group has not made them.
    bool may_have_lost_more =
        false;  ///< The caller may also have lost calls before `lost_by_caller`, and reused their numbers.
    std::map<std::uint64_t, const link::Call*> open;  ///< By number. They may have run. Valid until the next inspect().
  };

  /// Both may be the same group.
  LinkResumption(Group first, Group second) : groups_{std::move(first), std::move(second)} {}

  /// Reads both ends, and changes nothing. Returns true if the link has stopped.
  [[nodiscard]] Result<bool> inspect();
  /// Describes the calls of group 0 or 1, as of the last inspect() or pause().
  [[nodiscard]] Doubts doubts(std::size_t from) const;
  /// Stops all deliveries, and inspects the link again. The doubts are then final.
  [[nodiscard]] Result<void> pause();
  /// Makes the open calls in doubt stuck calls, and lets all later calls cross. Call after pause().
  [[nodiscard]] Result<void> resume();

 private:
  template <class Request, class Answer, class... Fields>
  [[nodiscard]] Result<Reply> ask(std::size_t group, const Fields&... fields);
  [[nodiscard]] const link::End& end(std::size_t group) const { return *pages_[group].back().as<link::End>(); }

  Group groups_[2];
  std::vector<Reply> pages_[2];  // Each holds a link::End.
  MessageBuilder builder_{1024};
};

}  // namespace lockstep
