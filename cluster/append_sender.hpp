// SPDX-License-Identifier: Apache-2.0
#pragma once

/// AppendSender sends the leader's log to each peer as a *stream*: consecutive append requests on one connection in one
/// term. TCP delivers a stream completely and in order, so no batch in it is sent twice.
///
/// The engine's append requests carry no entries. They tell this class where a stream starts,
/// and when a heartbeat is due. A stream sends batches once the peer's log is known to match at its start. It then
/// runs ahead of the acknowledgements by up to one window, which a follower queues until it has stored it. A rejection
/// ends the stream, and the engine's next request starts another.
///
/// Recent batches come from memory. Older ones come from the journal, through one reader per lagging peer, which
/// reads in the background. Runs on the replicator's thread.

#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "cluster/context.hpp"
#include "cluster/recovery/repair_responder.hpp"
#include "journal/read/reader.hpp"

namespace lockstep::cluster {

class AppendSender final : private BatchSource {
 public:
  /// The most that a peer may have left to acknowledge. With a round trip of 80 ms, this allows 200 MB and 200,000
  /// batches per second.
  static constexpr std::uint64_t window_bytes = 16U << 20U;
  static constexpr std::uint64_t window_batches = 16'384;
  static constexpr std::size_t max_request_batches = 64;

  AppendSender(Context& context, RepairResponder& repair, std::uint64_t election_ms)
      : context_(context), repair_(repair), election_ms_(election_ms) {}

  /// Takes a message from the engine. An append request has its effect in the next poll(). Others are sent at once.
  void send(const consensus::Message& message);
  /// Call for each received reply, before the engine gets it. Returns false if the engine can do without it.
  [[nodiscard]] bool on_reply(consensus::NodeId peer, const consensus::AppendReply& reply);
  /// Sends the batches and heartbeats that are due. Sends at most about 1 MiB to each peer, so that Raft is not
  /// stalled. `log_end` is the last batch that the pool or the journal holds as the engine's log has it. Returns a
  /// positive number if it did any work.
  int poll(consensus::Index log_end);

  /// Ends the streams to the peers that the engine has just removed. Such a peer must learn of that from a removal
  /// notice, which it would ignore if it had the entry but not its commit.
  void drop_removed_peers();

  /// Returns true if every stream has sent the log up to `log_end`, and nothing else is due.
  [[nodiscard]] bool has_sent(consensus::Index log_end) const { return !has_unsent_ && log_end == log_end_; }
  /// Returns true if the last poll() has sent all that it could.
  [[nodiscard]] bool is_idle() const { return !has_more_; }

  /// Makes the next poll() send the commit index to each peer that lacks it, even if there are no new batches.
  void flush_commit_index() {
    flushes_commit_index_ = true;
    has_unsent_ = true;
  }
  /// Returns true if every stream has carried a commit index of at least `index`.
  [[nodiscard]] bool has_sent_commit_index(consensus::Index index) const;

 private:
  struct SentRequest {
    consensus::Index last_index = 0;
    std::uint64_t bytes = 0;
  };
  /// Consecutive batches from the journal. Only the background task uses `reader`, and `batches` while it runs.
  struct ReadAhead {
    struct Batch {
      BatchHeader header;
      consensus::Term term = 0;
      std::vector<std::byte> payload;
    };
    void read(Disk& disk, const std::string& directory, consensus::Index first, consensus::Index last);

    std::optional<JournalReader> reader;
    std::vector<Batch> batches;
    std::optional<Error> error;
    bool is_reading = false;
    bool has_failed = false;  ///< Wait for the engine's next request before reading again.
  };
  struct Stream {
    consensus::NodeId peer = 0;
    io::ConnectionId connection{};
    consensus::Term term = 0;
    consensus::Index start = 0;  ///< The index before the stream's first batch.
    consensus::Index last_index = 0;
    consensus::Term last_term = 0;
    consensus::Index acknowledged = 0;  ///< The highest index that the peer has acknowledged in this term, if known.
    bool is_matched = false;            ///< The peer is known to have acknowledged `start`.
    bool is_rejected = false;
    /// Until this time, a rejection may belong to the previous stream. 0 if that had another connection or term.
    std::uint64_t ambiguous_until_ms = 0;

    consensus::Index commit_index = 0;
    consensus::Index sent_commit_index = 0;
    bool is_requested = false;  ///< The engine has made a request since the last poll().
    std::uint64_t requested_ms = 0;
    std::optional<std::uint64_t> sent_ms = {};

    std::uint64_t reply_due_ms = 0;  ///< From this time on, the engine needs a reply as a sign of life.

    std::deque<SentRequest> unacknowledged = {};
    std::uint64_t unacknowledged_bytes = 0;

    std::shared_ptr<ReadAhead> journal = std::make_shared<ReadAhead>();
  };
  /// The last request of the current poll(). Peers that have caught up all get the same one.
  struct EncodedRequest {
    const Stream* stream = nullptr;
    consensus::Index previous_index = 0;
    std::span<const std::byte> frames = {};
  };

  [[nodiscard]] Stream* find_stream(consensus::NodeId peer);
  void on_rejection(Stream& stream, const consensus::AppendReply& reply);
  void take_request(consensus::NodeId peer, const consensus::AppendRequest& request);
  [[nodiscard]] bool starts_elsewhere(Stream& stream, const consensus::AppendRequest& request) const;
  Stream& start_stream(consensus::NodeId peer, io::ConnectionId connection, const consensus::AppendRequest& request,
                       bool is_same_connection);
  [[nodiscard]] bool is_in_pool(consensus::Index index) const;
  [[nodiscard]] bool has_batch(Stream& stream, consensus::Index index);
  [[nodiscard]] consensus::Index match_index_of(consensus::NodeId peer) const;
  [[nodiscard]] bool is_current(const Stream& stream) const;
  int send_due(Stream& stream, bool flushes_commit_index);
  /// Returns the time after a request during which a peer needs no heartbeat.
  [[nodiscard]] std::uint64_t quiet_ms() const { return election_ms_ / 30; }
  [[nodiscard]] bool needs_heartbeat(const Stream& stream) const;
  [[nodiscard]] consensus::Index sendable_end(const Stream& stream, consensus::Index match_index) const;
  std::uint64_t send_request(Stream& stream, consensus::Index end);
  [[nodiscard]] bool repeat_request(Stream& stream, consensus::Index end);
  void encode_request(Stream& stream, consensus::Index end);
  [[nodiscard]] Result<BatchView> batch(consensus::Index index, const consensus::Entry& entry) override;
  [[nodiscard]] bool is_request_full() const override;
  [[nodiscard]] std::optional<BatchView> find(Stream& stream, consensus::Index index, const consensus::Entry& entry);
  [[nodiscard]] std::optional<BatchView> read(Stream& stream, consensus::Index index, consensus::Term term);

  Context& context_;
  RepairResponder& repair_;
  std::uint64_t election_ms_;
  std::vector<Stream> streams_;
  consensus::Index log_end_ = 0;
  bool flushes_commit_index_ = false;
  bool has_more_ = false;
  bool has_unsent_ = false;
  consensus::Message message_{0, consensus::AppendRequest{}};  // Reused, so that a request allocates nothing.
  Stream* encoding_ = nullptr;  // The stream whose request is being encoded, and the bytes of its batches so far.
  std::uint64_t encoded_bytes_ = 0;
  EncodedRequest encoded_;
};

}  // namespace lockstep::cluster
