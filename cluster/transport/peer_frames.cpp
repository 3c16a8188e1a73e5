// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/peer_frames.hpp"

#define XXH_INLINE_ALL
#define XXH_FORCE_MEMORY_ACCESS 0  // Read with memcpy(). The default of g++ can break strict aliasing.
#include <xxhash.h>

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <optional>
#include <utility>

#include "base/text.hpp"
#include "cluster/log_entry.hpp"
#include "cluster/snapshot/snapshot_frames.hpp"
#include "journal/format/block.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep::cluster {

namespace {

using consensus::AppendReply;
using consensus::AppendRequest;
using consensus::ElectNow;
using consensus::InstallRequest;
using consensus::VoteReply;
using consensus::VoteRequest;

/// A smaller payload costs less to copy than to send with a system call of its own.
constexpr std::size_t min_tail_bytes = 4096;

/// Equals xxh3_64() of the first sizeof(Part) bytes, but is compiled for the one size.
template <class Part>
[[gnu::flatten]] std::uint64_t hash_part(std::span<const std::byte> bytes, std::uint64_t seed) {
  return XXH3_64bits_withSeed(bytes.data(), sizeof(Part), seed);
}

/// Skips the payloads of an append_request, which have their own digests. `body` may therefore lack the last one.
[[gnu::always_inline]] inline std::uint64_t check_of(const PeerFrameHeader& header, std::span<const std::byte> body) {
  std::uint64_t seed = 0;
  std::memcpy(&seed, &header, sizeof seed);
  if (body.size() == sizeof(AppendReplyBody)) return hash_part<AppendReplyBody>(body, seed);
  if (header.kind != PeerFrameKind::append_request || body.size() < sizeof(AppendRequestBody))
    return xxh3_64(body, seed);
  seed = hash_part<AppendRequestBody>(body, seed);
  for (std::size_t at = sizeof(AppendRequestBody); at + sizeof(EntryHead) <= body.size();) {
    EntryHead head;
    std::memcpy(&head, body.data() + at, sizeof head);
    seed = hash_part<EntryHead>(body.subspan(at), seed);
    at += entry_bytes(head.batch.payload_bytes);
  }
  return seed;
}

void append(std::string& output, std::span<const std::byte> bytes) {
  output.append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
}

template <class Body>
void write_body(PeerFrameKind kind, const Body& body, std::string& output) {
  write_frame(kind, object_bytes(body), output);
}

void write(const VoteRequest& vote, std::string& output) {
  write_body(PeerFrameKind::vote_request,
             VoteRequestBody{vote.term, vote.last_index, vote.last_term, vote.pre_vote, vote.disrupt_leader, {}},
             output);
}

void write(const VoteReply& vote, std::string& output) {
  write_body(PeerFrameKind::vote_reply, VoteReplyBody{vote.term, vote.granted, vote.pre_vote, vote.needs_unanimity, {}},
             output);
}

void write(const AppendReply& reply, std::string& output) {
  write_body(PeerFrameKind::append_reply, AppendReplyBody{reply.term, reply.rejected_index, reply.last_index}, output);
}

void write(const ElectNow& now, std::string& output) {
  write_body(PeerFrameKind::elect_now, ElectNowBody{now.term, now.last_index, now.last_term}, output);
}

void write_install(const InstallRequest& request, std::string& output) {
  const std::string body = encode(request);
  write_frame(PeerFrameKind::install_request, std::as_bytes(std::span(body)), output);
}

/// Builds one append_request frame in place in the output buffer.
class AppendFrame {
 public:
  [[gnu::flatten]] AppendFrame(const AppendRequest& request, std::size_t entries_before, std::string& output)
      : output_(output), start_(output.size()) {
    body_.term = request.term;
    body_.previous_index = request.previous_index + entries_before;
    body_.previous_term = entries_before == 0 ? request.previous_term : request.entries[entries_before - 1].term;
    body_.commit_index = request.commit_index;
    output_.append(sizeof(PeerFrameHeader) + sizeof body_, '\0');
  }

  [[nodiscard]] bool fits(std::size_t payload_bytes, std::size_t max_body) const {
    return body_bytes() + entry_bytes(payload_bytes) <= max_body;
  }
  void add(consensus::Term term, const BatchView& batch) {
    write_entry({batch, term}, output_);
    ++body_.entries;
  }
  /// Ends the frame with an entry whose payload the caller sends. The payload must need no padding.
  void finish_before_payload(consensus::Term term, const BatchView& batch) {
    append(output_, object_bytes(EntryHead{term, 0, *batch.header}));
    ++body_.entries;
    finish(batch.payload.size());
  }
  void finish(std::size_t tail_bytes = 0) {
    const auto at = [&](std::size_t offset) { return output_.data() + start_ + offset; };
    std::memcpy(at(sizeof(PeerFrameHeader)), &body_, sizeof body_);
    PeerFrameHeader header{static_cast<std::uint32_t>(body_bytes() + tail_bytes), PeerFrameKind::append_request, {}, 0};
    header.check = check_of(header, std::as_bytes(std::span(output_)).subspan(start_ + sizeof header));
    std::memcpy(at(0), &header, sizeof header);
  }

 private:
  [[nodiscard]] std::size_t body_bytes() const { return output_.size() - start_ - sizeof(PeerFrameHeader); }

  std::string& output_;
  std::size_t start_;
  AppendRequestBody body_;
};

[[gnu::flatten]] void write(const AppendRequest& request, BatchSource& batches, std::size_t max_body,
                            std::string& output, std::span<const std::byte>* tail) {
  std::size_t done = 0;
  do {
    AppendFrame frame(request, done, output);
    while (done < request.entries.size()) {
      const auto batch = batches.batch(request.previous_index + 1 + done, request.entries[done]);
      if (!batch || entry_bytes(batch->payload.size()) + sizeof(AppendRequestBody) > max_body) return frame.finish();
      if (!frame.fits(batch->payload.size(), max_body)) break;
      const consensus::Term term = request.entries[done].term;
      ++done;
      const bool is_last = done == request.entries.size() || batches.is_request_full();
      const bool can_be_tail =
          batch->payload.size() >= min_tail_bytes && batch->payload.size() % peer_body_alignment == 0;
      if (is_last && can_be_tail && tail != nullptr) {
        *tail = batch->payload;
        return frame.finish_before_payload(term, *batch);
      }
      frame.add(term, *batch);
      if (is_last) return frame.finish();
    }
    frame.finish();
  } while (done < request.entries.size());
}

[[gnu::cold, gnu::noinline]] std::unexpected<Error> bad(const char* what) {
  return fail(ErrorCode::corrupt, fmt::format("invalid peer frame: {}", what));
}

template <class Body>
std::optional<Body> read_body(std::span<const std::byte> bytes) {
  if (bytes.size() != sizeof(Body)) return std::nullopt;
  Body body;
  std::memcpy(&body, bytes.data(), sizeof body);
  return body;
}

Result<PeerMessage> read_append(consensus::NodeId peer, std::span<const std::byte> bytes) {
  AppendRequestBody body;
  if (bytes.size() < sizeof body) return bad("append_request is too short");
  std::memcpy(&body, bytes.data(), sizeof body);
  if (body.zero != 0 || body.zero1 != 0) return bad("reserved bytes are not zero");
  AppendRequest request{body.term, body.previous_index, body.previous_term, body.commit_index, {}};
  PeerMessage result;
  result.sector_hashes.resize(sector_count(bytes.size()) +
                              std::min<std::size_t>(body.entries, bytes.size() / sizeof(EntryHead)));
  const auto entries = LOCKSTEP_TRY(
      read_entries(bytes.subspan(sizeof body), body.entries, body.previous_index + 1, result.sector_hashes));
  for (const StoredBatch& stored : entries) {
    request.entries.push_back(LOCKSTEP_TRY(entry_of(stored.term, stored.batch)));
    result.batches.push_back(stored.batch);
  }
  result.message = {peer, std::move(request)};
  return result;
}

}  // namespace

void write_entry(const StoredBatch& entry, std::string& output) {
  const auto& [batch, term, is_committed] = entry;
  append(output, object_bytes(EntryHead{term, 0, *batch.header}));
  append(output, batch.payload);
  const std::size_t padding_bytes = -batch.payload.size() & (peer_body_alignment - 1);
  if (padding_bytes != 0) output.append(padding_bytes, '\0');
}

Result<std::vector<StoredBatch>> read_entries(std::span<const std::byte> bytes, std::uint32_t entries,
                                              consensus::Index first_index, std::span<std::uint32_t> sector_hashes) {
  std::vector<StoredBatch> read;
  for (std::uint32_t i = 0; i < entries; ++i) {
    if (bytes.size() < sizeof(EntryHead)) return bad("truncated entry header");
    const auto& head = *reinterpret_cast<const EntryHead*>(bytes.data());
    const BatchHeader& header = head.batch;
    if (bytes.size() < entry_bytes(header.payload_bytes)) return bad("truncated batch payload");
    const std::size_t sectors = sector_count(header.payload_bytes);
    const auto hashes = sector_hashes.first(sectors <= sector_hashes.size() ? sectors : 0);
    sector_hashes = sector_hashes.subspan(hashes.size());
    const BatchView batch{&header, bytes.subspan(sizeof head, header.payload_bytes), hashes};
    const auto padding = bytes.first(entry_bytes(header.payload_bytes)).subspan(sizeof head + header.payload_bytes);
    if (head.zero != 0 || !all_zero(padding) || !all_zero(std::as_bytes(std::span(header.zero))))
      return bad("reserved bytes are not zero");
    if (header.index != first_index + i) return bad("batch index does not match its entry index");
    if (header.payload_digest != hash_payload(batch.payload, hashes)) return bad("batch payload digest mismatch");
    if (header.chain != batch_chain(header)) return bad("batch chain hash mismatch");
    read.push_back({batch, head.term});
    bytes = bytes.subspan(entry_bytes(header.payload_bytes));
  }
  if (!bytes.empty()) return bad("trailing bytes after the last entry");
  return read;
}

void write_frame(PeerFrameKind kind, std::span<const std::byte> body, std::string& output) {
  PeerFrameHeader header{static_cast<std::uint32_t>(body.size()), kind, {}, 0};
  header.check = check_of(header, body);
  append(output, object_bytes(header));
  append(output, body);
}

void write_message(const consensus::Message& message, BatchSource& batches, std::size_t max_body, std::string& output,
                   std::span<const std::byte>* tail) {
  std::visit(
      [&]<class Body>(const Body& body) {
        if constexpr (std::is_same_v<Body, AppendRequest>)
          write(body, batches, max_body, output, tail);
        else if constexpr (std::is_same_v<Body, InstallRequest>)
          write_install(body, output);
        else
          write(body, output);
      },
      message.body);
}

Result<PeerMessage> read_message(consensus::NodeId peer, PeerFrameKind kind, std::span<const std::byte> body) {
  switch (kind) {
    case PeerFrameKind::vote_request:
      if (const auto vote = read_body<VoteRequestBody>(body); vote && vote->pre_vote <= 1 && vote->disrupt_leader <= 1)
        return PeerMessage{{peer, VoteRequest{vote->term, vote->last_index, vote->last_term, vote->pre_vote != 0,
                                              vote->disrupt_leader != 0}},
                           {}};
      return bad("malformed vote_request");
    case PeerFrameKind::vote_reply:
      if (const auto vote = read_body<VoteReplyBody>(body);
          vote && (vote->granted | vote->pre_vote | vote->needs_unanimity) <= 1)
        return PeerMessage{
            {peer, VoteReply{vote->term, vote->granted != 0, vote->pre_vote != 0, vote->needs_unanimity != 0}}, {}};
      return bad("malformed vote_reply");

    case PeerFrameKind::append_request:
      return read_append(peer, body);
    case PeerFrameKind::append_reply: {
      const AppendReply reply = LOCKSTEP_TRY(read_append_reply(body));
      return PeerMessage{{peer, reply}, {}};
    }

    case PeerFrameKind::elect_now:
      if (const auto now = read_body<ElectNowBody>(body))
        return PeerMessage{{peer, ElectNow{now->term, now->last_index, now->last_term}}, {}};
      return bad("elect_now has the wrong length");
    case PeerFrameKind::install_request: {
      auto request = LOCKSTEP_TRY(read_install_request(body));
      return PeerMessage{{peer, std::move(request)}, {}};
    }

    case PeerFrameKind::hello:
    case PeerFrameKind::proof:
    case PeerFrameKind::manifest:
    case PeerFrameKind::address:
    case PeerFrameKind::client_addresses:
    case PeerFrameKind::alive:
    case PeerFrameKind::checkpoint:
    case PeerFrameKind::served:
    case PeerFrameKind::fenced:
    case PeerFrameKind::clock:
    case PeerFrameKind::progress:
    case PeerFrameKind::removed:
    case PeerFrameKind::snapshot_fetch:
    case PeerFrameKind::snapshot_piece:
    case PeerFrameKind::batch_fetch:
    case PeerFrameKind::batch_piece:
    case PeerFrameKind::term_question:
    case PeerFrameKind::term_reply:
    case PeerFrameKind::skip:
    case PeerFrameKind::crash_report:
    case PeerFrameKind::epoch:
    case PeerFrameKind::upgrade:
    case PeerFrameKind::hash_secret:
      break;
  }
  return bad("frame kind is not a Raft message");
}

Result<AppendReply> read_append_reply(std::span<const std::byte> body) {
  const auto read = read_body<AppendReplyBody>(body);
  if (!read) return bad("append_reply has the wrong length");
  return AppendReply{read->term, read->rejected_index, read->last_index};
}

Result<std::string> read_address(std::span<const std::byte> body) {
  std::string text(reinterpret_cast<const char*>(body.data()), body.size());
  if (!parse_member_address(text)) return bad("address frame is malformed");
  return text;
}

static std::optional<HashSecret> read_forwarding_key(std::string_view text) {
  const std::size_t colon = text.find(':');
  if (colon == std::string_view::npos) return std::nullopt;

  const auto first = parse_decimal<std::uint64_t>(text.substr(0, colon));
  const auto second = parse_decimal<std::uint64_t>(text.substr(colon + 1));
  if (!first || !second) return std::nullopt;
  return HashSecret{*first, *second};
}

Result<MemberAddresses> read_client_addresses(consensus::NodeId from, std::span<const std::byte> body) {
  constexpr std::size_t max_bytes = 1024;
  const std::string text(reinterpret_cast<const char*>(body.data()), body.size());
  const auto is_printable = [](char c) { return c >= ' ' && c <= '~'; };
  const std::size_t space = text.find(' ');
  if (text.size() > max_bytes || space == std::string::npos || !std::ranges::all_of(text, is_printable))
    return bad("client address frame is malformed");

  MemberAddresses addresses{from, text.substr(0, space), text.substr(space + 1)};
  const std::size_t second_space = addresses.http.find(' ');
  if (second_space == std::string::npos) return addresses;

  addresses.admin = addresses.http.substr(second_space + 1);
  addresses.http.erase(second_space);
  if (const std::size_t third_space = addresses.admin.find(' '); third_space != std::string::npos) {
    addresses.forwarding_key = read_forwarding_key(std::string_view(addresses.admin).substr(third_space + 1));
    addresses.admin.erase(third_space);
    if (!addresses.forwarding_key) return bad("client address frame is malformed");
  }

  if (!addresses.admin.empty() && !parse_member_address(addresses.admin))
    return bad("client address frame is malformed");
  return addresses;
}

std::string client_addresses_text(const MemberAddresses& own, bool has_same_release) {
  std::string text = own.native + " " + own.http;
  // Another release may have lockstep 0.5.0, which rejects a third field.
  if (!has_same_release) return text;

  text += " " + own.admin;
  if (own.forwarding_key) text += fmt::format(" {}:{}", (*own.forwarding_key)[0], (*own.forwarding_key)[1]);
  return text;
}

Result<ClockBody> read_clock(std::span<const std::byte> body) {
  const auto read = read_body<ClockBody>(body);
  if (!read) return bad("clock frame has the wrong length");
  return *read;
}

Result<ProgressBody> read_progress(std::span<const std::byte> body) {
  const auto read = read_body<ProgressBody>(body);
  if (!read) return bad("progress frame has the wrong length");
  return *read;
}

Result<RemovedBody> read_removed(std::span<const std::byte> body) {
  const auto read = read_body<RemovedBody>(body);
  if (!read) return bad("removal notice has the wrong length");
  return *read;
}

Result<HashSecret> read_hash_secret(std::span<const std::byte> body) {
  const auto read = read_body<HashSecret>(body);
  if (!read || *read == unknown_hash_secret) return bad("hash secret frame is malformed");
  return *read;
}

Result<Skip> read_skip(std::span<const std::byte> body) {
  const auto read = Skip::decode(body);
  if (!read) return bad("skip frame is malformed");
  return *read;
}

Result<CrashReport> read_crash_report(std::span<const std::byte> body) {
  const auto read = read_body<CrashReport>(body);
  if (!read) return bad("crash report has the wrong length");
  return *read;
}

Result<EpochReport> read_epoch_report(std::span<const std::byte> body) {
  const auto is_valid = [](const HistoryBreak& range) { return !range.exists() || range.covers(range.last_batch); };
  const auto read = read_body<EpochReport>(body);
  if (!read || read->outcome > ProposalOutcome::outdated || !is_valid(read->committed) || !is_valid(read->proposed))
    return bad("epoch frame is malformed");
  return *read;
}

Result<TermBody> read_term(std::span<const std::byte> body) {
  const auto read = read_body<TermBody>(body);
  if (!read) return bad("term_question or term_reply has the wrong length");
  return *read;
}

CheckpointBody body_of(const Checkpoint& checkpoint) {
  return {checkpoint.batch, checkpoint.seq, checkpoint.time_ns, checkpoint.root, checkpoint.effects, checkpoint.chain};
}

Result<Checkpoint> read_checkpoint(std::span<const std::byte> body) {
  const auto read = read_body<CheckpointBody>(body);
  if (!read) return bad("checkpoint has the wrong length");
  return Checkpoint{read->batch, read->seq, read->time_ns, read->root, read->effects, read->chain};
}

bool is_valid(const PeerFrameHeader& header, std::size_t max_body) {
  return header.length <= max_body && header.kind >= PeerFrameKind::hello && header.kind <= PeerFrameKind::epoch &&
         header.zero[0] == 0 && header.zero[1] == 0 && header.zero[2] == 0;
}

bool is_valid(const PeerFrameHeader& header, std::span<const std::byte> body) {
  return header.length == body.size() && header.check == check_of(header, body);
}

}  // namespace lockstep::cluster
