// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/append_sender.hpp"

#include <algorithm>
#include <utility>

#include "runtime/cluster/log_entry.hpp"

namespace lockstep::cluster {

namespace {

using consensus::AppendRequest;
using consensus::Index;
using consensus::NodeId;

/// The most that one poll sends to one peer, and that one background task reads for it.
constexpr std::uint64_t step_bytes = 1U << 20U;
/// A request takes no more batches once it has this size. A follower hears from its leader only when a whole request
/// has arrived, which takes long on a slow network.
constexpr std::uint64_t full_request_bytes = 64U << 10U;

}  // namespace

void AppendSender::send(const consensus::Message& message) {
  if (const auto* const request = std::get_if<AppendRequest>(&message.body))
    return take_request(message.peer, *request);
  if (context_.is_log_only && !context_.has_snapshot_before_fence &&
      std::holds_alternative<consensus::InstallRequest>(message.body))
    return;
  // The next leader needs the commit index, so that it can free a batch buffer for the first entry of its term.
  const auto found = streams_.find(message.peer);
  const bool is_successor = std::holds_alternative<consensus::ElectNow>(message.body) && found != streams_.end();
  if (is_successor && is_current(found->first, found->second))
    send_due(found->first, found->second, /*flushes_commit_index=*/true);
  context_.peers.send(message, *this);
}

void AppendSender::take_request(NodeId peer, const AppendRequest& request) {
  const std::optional<io::ConnectionId> connection = context_.peers.connection_to(peer);
  if (!connection) return;
  const auto known = streams_.find(peer);
  const bool is_same_connection =
      known != streams_.end() && known->second.connection == *connection && known->second.term == request.term;
  const bool continues =
      is_same_connection && !known->second.is_rejected && !starts_elsewhere(peer, known->second, request);
  Stream& stream = continues ? known->second : start_stream(peer, *connection, request, is_same_connection);
  stream.commit_index = std::max(stream.commit_index, request.commit_index);
  stream.is_requested = true;
  stream.requested_ms = context_.state.now_ms();
  stream.journal->has_failed = false;
}

/// The engine names an index after the stream's last batch if it has decided to send a snapshot. A request at the match
/// index may only bring the commit index.
inline bool AppendSender::starts_elsewhere(NodeId peer, Stream& stream, const AppendRequest& request) const {
  if (!stream.is_matched) {
    const Index match_index = match_index_of(peer);
    if (match_index < stream.start)
      return request.previous_index != stream.start && request.previous_index != match_index;
    stream.is_matched = true;
  }
  return request.previous_index > stream.last_index;
}

[[gnu::noinline]] AppendSender::Stream& AppendSender::start_stream(NodeId peer, io::ConnectionId connection,
                                                                   const AppendRequest& request,
                                                                   bool is_same_connection) {
  return streams_[peer] = {.connection = connection,
                           .term = request.term,
                           .start = request.previous_index,
                           .last_index = request.previous_index,
                           .last_term = request.previous_term,
                           .ambiguous_until_ms = is_same_connection ? context_.state.now_ms() + election_ms_ : 0};
}

int AppendSender::poll(Index log_end) {
  log_end_ = log_end;
  has_more_ = false;
  const bool flushes_commit_index = std::exchange(flushes_commit_index_, false);
  int done = 0;
  for (auto each = streams_.begin(); each != streams_.end();) {
    auto& [peer, stream] = *each;
    const bool has_work = stream.last_index < log_end || flushes_commit_index || needs_heartbeat(stream);
    const bool is_obsolete = (has_work || log_end == 0) && !is_current(peer, stream);
    if (is_obsolete) {
      each = streams_.erase(each);
      continue;
    }
    if (has_work) done += send_due(peer, stream, flushes_commit_index);
    stream.is_requested = false;
    ++each;
  }
  return done;
}

bool AppendSender::is_current(NodeId peer, const Stream& stream) const {
  const consensus::Status& status = context_.engine.status();
  return status.role == consensus::Role::leader && status.term == stream.term &&
         context_.peers.connection_to(peer) == stream.connection;
}

/// The engine also makes a request for each new batch and acknowledgement. Those need no heartbeat.
bool AppendSender::needs_heartbeat(const Stream& stream) const {
  return stream.is_requested && (!stream.sent_ms || context_.state.now_ms() > *stream.sent_ms + election_ms_ / 30);
}

[[gnu::noinline]] int AppendSender::send_due(NodeId peer, Stream& stream, bool flushes_commit_index) {
  const std::uint64_t now_ms = context_.state.now_ms();
  // The engine stops making requests for a peer that is to get no more of the log, such as a former member.
  const bool is_abandoned = !stream.is_requested && now_ms > stream.requested_ms + election_ms_;
  if (stream.is_rejected || is_abandoned) return 0;
  const Index match_index = match_index_of(peer);
  for (auto& sent = stream.unacknowledged; !sent.empty() && sent.front().last_index <= match_index; sent.pop_front())
    stream.unacknowledged_bytes -= sent.front().bytes;
  int done = 0;
  for (std::uint64_t bytes = 0; stream.unacknowledged_bytes < window_bytes; ++done) {
    const Index end = sendable_end(stream, match_index);
    if (stream.last_index >= end) break;
    const Index next = stream.last_index + 1;
    has_more_ = has_more_ || bytes >= step_bytes;
    if (bytes >= step_bytes || !has_batch(stream, next)) break;
    const std::uint64_t sent = send_request(peer, stream, end);
    if (sent == 0) break;
    bytes += sent;
  }
  const bool owes_commit_index = flushes_commit_index && stream.sent_commit_index < stream.commit_index;
  if (needs_heartbeat(stream) || owes_commit_index) send_request(peer, stream, stream.last_index);
  return done;
}

/// Returns the index up to which the stream may send batches now.
[[gnu::always_inline]] inline Index AppendSender::sendable_end(const Stream& stream, Index match_index) const {
  const Index end = std::min(context_.engine.status().last_index, log_end_);
  // A peer that has rejected a stream may drop the next one too, so it gets one request until it acknowledges a batch.
  const bool is_probing = stream.ambiguous_until_ms != 0 && match_index <= stream.start;
  if (is_probing && stream.last_index != stream.start) return 0;
  if (match_index >= stream.start) return std::min(end, match_index + window_batches);
  // A new leader does not wait a round trip before it sends its no-op, because clients wait for that to commit.
  const consensus::Entry* const first = context_.engine.entry(stream.start + 1);
  const bool is_no_op = first != nullptr && first->kind == consensus::EntryKind::no_op && first->term == stream.term;
  return std::min(end, stream.start + (is_no_op && stream.ambiguous_until_ms == 0 ? 1 : 0));
}

/// Returns false if a batch has to be read from the journal first, or if the engine's log no longer has it.
bool AppendSender::has_batch(Stream& stream, Index index) {
  const consensus::Entry* const entry = context_.engine.entry(index);
  return entry != nullptr && (is_in_pool(index) || find(stream, index, *entry));
}

bool AppendSender::is_in_pool(Index index) const {
  // A newer batch may have overwritten the buffer.
  const Index end = context_.sequencer.end().index;
  return index <= end && index + context_.pool.buffers() > end + 1 && context_.pool.header(index).index == index;
}

/// Sends one request with the stream's next batches, up to index `end` at most. Returns the size of those batches.
std::uint64_t AppendSender::send_request(NodeId peer, Stream& stream, Index end) {
  auto& request = std::get<AppendRequest>(message_.body);
  request.term = stream.term;
  request.previous_index = stream.last_index;
  request.previous_term = stream.last_term;
  request.commit_index = stream.commit_index;
  request.entries.clear();
  for (Index index = stream.last_index + 1; index <= end && request.entries.size() < max_request_batches; ++index)
    request.entries.push_back(*context_.engine.entry(index));
  encoding_ = &stream;
  encoded_bytes_ = 0;
  message_.peer = peer;
  context_.peers.send(message_, *this);
  stream.sent_ms = context_.state.now_ms();
  stream.sent_commit_index = stream.commit_index;
  if (encoded_bytes_ != 0) stream.unacknowledged.push_back({stream.last_index, encoded_bytes_});
  stream.unacknowledged_bytes += encoded_bytes_;
  return encoded_bytes_;
}

/// Supplies a batch to the encoder, and counts it as sent. The encoder asks twice for a batch that starts a new frame.
Result<BatchView> AppendSender::batch(Index index, const consensus::Entry& entry) {
  Stream& stream = *encoding_;
  const bool is_new = index > stream.last_index;
  const std::optional<BatchView> found = find(stream, index, entry);
  if (!found) return fail(ErrorCode::incomplete, "the batch waits for a later request");
  if (is_new) encoded_bytes_ += entry_bytes(found->payload.size());
  stream.last_index = index;
  stream.last_term = entry.term;
  return *found;
}

bool AppendSender::is_request_full() const {
  return encoded_bytes_ >= full_request_bytes;
}

/// Returns the batch of a Raft entry. The view is valid until the stream asks for another batch.
[[gnu::always_inline]] inline std::optional<BatchView> AppendSender::find(Stream& stream, Index index,
                                                                          const consensus::Entry& entry) {
  std::optional<BatchView> found = context_.no_ops.empty() ? std::nullopt : context_.no_ops.find(index);
  if (!found && is_in_pool(index)) found = context_.pool.view(index);
  if (!found) found = read(stream, index, entry.term);
  const bool is_entry =
      found && (entry.kind != consensus::EntryKind::batch || descriptor_of(*found->header) == entry.descriptor);
  return is_entry ? found : std::nullopt;
}

/// Returns a batch that was read ahead. Otherwise starts reading at that batch, and returns nullopt.
[[gnu::noinline]] std::optional<BatchView> AppendSender::read(Stream& stream, Index index, consensus::Term term) {
  ReadAhead& journal = *stream.journal;
  const Index last = std::min(context_.writer.released_index(), context_.pool.sealed());
  if (journal.is_reading || journal.has_failed) return std::nullopt;
  if (index > last || context_.writer.truncating()) return std::nullopt;
  if (const auto& batches = journal.batches; !batches.empty() && index - batches[0].header.index < batches.size()) {
    const ReadAhead::Batch& batch = batches[index - batches[0].header.index];
    if (batch.term == term) return BatchView{&batch.header, batch.payload};
    stream.journal = std::make_shared<ReadAhead>();
    stream.journal->has_failed = true;
    return std::nullopt;
  }
  journal.is_reading = true;
  context_.writer.run_in_background(
      [this, ahead = stream.journal, index, last] { ahead->read(context_.disk, context_.directory, index, last); },
      [this, ahead = stream.journal] {
        ahead->is_reading = false;
        ahead->has_failed = ahead->batches.empty();
        if (const auto error = std::exchange(ahead->error, std::nullopt)) repair_.note_read_error(*error);
      });
  return std::nullopt;
}

void AppendSender::ReadAhead::read(Disk& disk, const std::string& directory, Index first, Index last) {
  batches.clear();
  const bool can_reuse_reader =
      reader && reader->next_index() <= first && first <= reader->next_index() + window_batches;
  if (!can_reuse_reader) {
    reader.reset();
    auto opened = JournalReader::open(disk, directory, first);
    if (!opened) {
      error = opened.error();
      return;
    }
    reader.emplace(std::move(*opened));
  }
  for (std::uint64_t bytes = 0; bytes < step_bytes && reader->next_index() <= last;) {
    const auto next = reader->next();
    if (!next) error = next.error();
    const bool is_contiguous = next && *next && (*next)->header->index <= first + batches.size();
    if (!is_contiguous) return reader.reset();
    const auto& [header, payload, sector_hashes] = **next;
    if (header->index < first + batches.size()) continue;  // The batch was sent from memory.
    batches.push_back({*header, reader->term(), {payload.begin(), payload.end()}});
    bytes += entry_bytes(payload.size());
  }
}

void AppendSender::on_reply(NodeId peer, const consensus::AppendReply& reply) {
  const auto found = streams_.find(peer);
  const bool is_rejection_in_term =
      reply.rejected_index != 0 && found != streams_.end() && reply.term == found->second.term;
  if (!is_rejection_in_term) return;
  Stream& stream = found->second;
  // Replies arrive in order, so none of the previous stream follows the acknowledgement of a batch in this one.
  const bool is_for_this_stream = reply.rejected_index == stream.start || match_index_of(peer) > stream.start ||
                                  context_.state.now_ms() >= stream.ambiguous_until_ms;
  if (is_for_this_stream) stream.is_rejected = true;
}

Index AppendSender::match_index_of(NodeId peer) const {
  return context_.engine.progress(peer).value_or(consensus::PeerProgress{}).match_index;
}

bool AppendSender::has_sent_commit_index(Index index) const {
  return std::ranges::all_of(streams_, [&](const auto& each) { return each.second.sent_commit_index >= index; });
}

}  // namespace lockstep::cluster
