// SPDX-License-Identifier: Apache-2.0
#include "backup/feed.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <deque>

#include "backup/backup.hpp"
#include "backup/scratch_disk.hpp"
#include "backup/source.hpp"
#include "base/temporary_directory.hpp"
#include "journal/repair/slice.hpp"

namespace lockstep {
namespace {

std::unexpected<Error> lacks_snapshot(std::uint64_t min_batch) {
  return fail(ErrorCode::incomplete,
              fmt::format("there is no snapshot of batch {} or later; wait for one, or run `lockstep cluster snapshot`",
                          std::max<std::uint64_t>(min_batch, 1)));
}

class MemberFeed final : public HistoryFeed {
 public:
  MemberFeed(Clock& clock, std::vector<std::string> names, Get get)
      : clock_(clock), names_(std::move(names)), get_(std::move(get)), ask_at_ns_(names_.size(), INT64_MIN) {}

  Result<void> copy_start(std::uint64_t min_batch, const std::string& directory) override {
    const std::vector<MemberOffer> offers = LOCKSTEP_TRY(collect_offers());
    const MemberOffer newest = std::ranges::max(
        offers, {}, [](const MemberOffer& each) { return std::pair(each.snapshot_batch, each.first_batch == 1); });
    if (newest.snapshot_batch < min_batch || newest.snapshot_batch + 1 < newest.first_batch)
      return lacks_snapshot(min_batch);
    LOCKSTEP_TRY(disk_.make_directory(directory));
    auto copied = newest.snapshot_batch != 0 ? copy_snapshot(newest, directory) : copy_first_batch(newest, directory);
    current_ = copied ? newest.member : newest.member + 1;
    return copied;
  }

  Result<FeedRead> read_after(std::uint64_t batch) override {
    const std::vector<MemberOffer> offers = LOCKSTEP_TRY(collect_offers());
    FeedRead read{.last_batch = std::ranges::max(offers, {}, &BackupOffer::last_batch).last_batch};
    read.is_lost = read.last_batch > batch;
    std::optional<Error> failure;
    for (const MemberOffer& offer : offers) {
      if (offer.first_batch > batch + 1) continue;
      read.is_lost = false;
      if (offer.last_batch <= batch) continue;
      auto chunk = fetch_chunk(offer.member, batch + 1, offer.last_batch);
      if (!chunk) failure = chunk.error();
      if (!chunk || !*chunk) continue;
      current_ = offer.member;
      read.chunk = std::move(*chunk);
      read.has_more = read.chunk->header.after.index < offer.last_batch;
      return read;
    }
    if (failure) return std::unexpected(*failure);
    return read;
  }

 private:
  struct MemberOffer : BackupOffer {
    std::size_t member;
  };

  /// A member that fails slowly is left alone for a while, so that its timeouts do not delay each read.
  Result<std::string> get(std::size_t member, const std::string& path) {
    constexpr std::int64_t pause_per_wait = 10;
    const std::int64_t began_ns = clock_.steady_ns();
    auto reply = get_(member, path);
    const std::int64_t ended_ns = clock_.steady_ns();
    ask_at_ns_[member] = reply ? INT64_MIN : ended_ns + pause_per_wait * (ended_ns - began_ns);
    if (!reply && !reply.error().message.contains(names_[member]))
      reply.error().message = fmt::format("{}: {}", names_[member], reply.error().message);
    return reply;
  }

  Result<BackupOffer> fetch_offer(std::size_t member) {
    const std::string reply = LOCKSTEP_TRY(get(member, "/backup"));
    return BackupOffer::decode(reply);
  }

  /// Returns at least one offer. The member that served last comes first, because another one would have to seek.
  Result<std::vector<MemberOffer>> collect_offers() {
    const std::int64_t now_ns = clock_.steady_ns();
    if (std::ranges::min(ask_at_ns_) > now_ns) std::ranges::fill(ask_at_ns_, INT64_MIN);
    std::vector<MemberOffer> offers;
    Error failure;
    for (std::size_t i = 0; i != names_.size(); ++i) {
      const std::size_t member = (current_ + i) % names_.size();
      if (ask_at_ns_[member] > now_ns) continue;
      const Result<BackupOffer> offer = fetch_offer(member);
      if (!offer) {
        failure = offer.error();
        continue;
      }
      if (history_.value_or(offer->history) != offer->history)
        return fail(ErrorCode::incompatible,
                    fmt::format("{} belongs to another cluster, or the cluster was restored; check --admin, and run "
                                "the command again",
                                names_[member]));
      history_ = offer->history;
      offers.push_back({*offer, member});
    }
    if (offers.empty()) return std::unexpected(failure);
    return offers;
  }

  Result<std::optional<Chunk>> fetch_chunk(std::size_t member, std::uint64_t from, std::uint64_t to) {
    bytes_ = LOCKSTEP_TRY(get(member, fmt::format("/backup/log?from={}&to={}", from, to)));
    if (bytes_.empty()) return std::nullopt;
    Chunk chunk = LOCKSTEP_TRY(Chunk::decode(std::as_bytes(std::span(bytes_))));
    if (chunk.header.history == history_ && chunk.header.before.index + 1 == from && !chunk.batches.empty())
      return chunk;
    return fail(ErrorCode::incomplete, fmt::format("{} has sent other batches than were requested", names_[member]));
  }

  Result<void> copy_first_batch(const MemberOffer& offer, const std::string& directory) {
    const std::optional<Chunk> chunk = LOCKSTEP_TRY(fetch_chunk(offer.member, 1, 1));
    if (!chunk) return fail(ErrorCode::incomplete, fmt::format("{} does not offer batch 1 yet", names_[offer.member]));
    HardState identity;
    identity.cluster_id = chunk->header.cluster_id;
    JournalBuilder journal(disk_, directory, identity, {});
    LOCKSTEP_TRY(journal.add(chunk->batches.front().view(), chunk->batches.front().manifest));
    return journal.finish(nullptr);
  }

  Result<void> copy_snapshot(const MemberOffer& offer, const std::string& directory) {
    const std::string path = directory + "/" + snapshot_name(offer.snapshot_batch);
    const auto file = LOCKSTEP_TRY(OwnedFile::open(disk_, path, OpenMode::append));
    for (std::uint64_t offset = 0; offset < offer.snapshot_bytes;) {
      const std::string target = fmt::format("/backup/snapshot?batch={}&offset={}", offer.snapshot_batch, offset);
      const std::string part = LOCKSTEP_TRY(get(offer.member, target));
      if (part.empty())
        return fail(ErrorCode::incomplete, fmt::format("{} has sent a truncated snapshot", names_[offer.member]));
      LOCKSTEP_TRY(disk_.write(file.id(), offset, std::as_bytes(std::span(part))));
      offset += part.size();
    }
    const auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk_, path));
    HardState identity;
    identity.cluster_id = snapshot.header().cluster_id;
    return JournalBuilder(disk_, directory, identity, position_of(snapshot.header())).finish(&snapshot);
  }

  Clock& clock_;
  const std::vector<std::string> names_;
  const Get get_;
  ScratchDisk disk_;
  std::vector<std::int64_t> ask_at_ns_;  // By member.
  std::size_t current_ = 0;
  std::optional<std::uint64_t> history_;
  std::string bytes_;  // The last chunk.
};

/// A log can only be decompressed from its start, and may be too large for memory. Its chunks therefore wait in a
/// temporary file, the spool.
class BackupFeed final : public HistoryFeed {
 public:
  BackupFeed(BackupStore& store, std::string scratch) : backup_(store, std::move(scratch)) {}

  Result<void> copy_start(std::uint64_t min_batch, const std::string& directory) override {
    spooled_.clear();
    LOCKSTEP_TRY(backup_.refresh());
    std::uint64_t newest = 0;
    for (const BackupObject& each : backup_.objects())
      if (each.is_intact(BackupObject::Kind::snapshot)) newest = each.last.batch;
    if (newest < min_batch) return lacks_snapshot(min_batch);
    return backup_.extract({.to = {.batch = std::max<std::uint64_t>(newest, 1)}, .exactly_from = newest}, directory);
  }

  Result<FeedRead> read_after(std::uint64_t batch) override {
    const bool asks_source = spooled_.empty();
    if (asks_source) LOCKSTEP_TRY(fill_spool(batch));
    FeedRead read{.last_batch = backup_.end().batch, .has_asked_source = asks_source};
    if (spooled_.empty()) {
      read.is_lost = lacks_batch_after(batch);
      return read;
    }
    const Extent next = spooled_.front();
    bytes_.resize(next.bytes);
    errno = EIO;  // A short read does not set errno.
    if (::pread(spool_.get(), bytes_.data(), next.bytes, next.offset) != std::ssize(bytes_))
      return system_failure("read", "a temporary file in " + large_temporary_root(), errno);
    read.chunk = LOCKSTEP_TRY(Chunk::decode(bytes_));
    read.has_more = read.chunk->header.after.index < read.last_batch;
    spooled_.pop_front();
    return read;
  }

 private:
  struct Extent {
    off_t offset;
    std::size_t bytes;
  };

  [[nodiscard]] bool lacks_batch_after(std::uint64_t batch) const {
    return backup_.end().batch > batch && backup_.logs_after(batch).empty();
  }

  Result<void> fill_spool(std::uint64_t batch) {
    constexpr std::uint64_t enough_compressed_bytes = 16U << 20U;
    LOCKSTEP_TRY(backup_.refresh());
    // A listing that overlaps a merge may lack both the small logs and the large one.
    if (lacks_batch_after(batch)) LOCKSTEP_TRY(backup_.refresh());
    std::vector<BackupObject> logs;
    std::uint64_t compressed_bytes = 0;
    for (BackupObject& log : backup_.logs_after(batch)) {
      if (compressed_bytes >= enough_compressed_bytes) break;
      compressed_bytes += log.bytes;
      logs.push_back(std::move(log));
    }
    if (logs.empty()) return {};
    spool_ = LOCKSTEP_TRY(make_anonymous_file());
    off_t offset = 0;
    const auto append = [&](const Chunk& chunk) -> Result<void> {
      if (chunk.header.after.index <= batch) return {};
      errno = ENOSPC;  // A short write does not set errno.
      if (::pwrite(spool_.get(), chunk.encoded.data(), chunk.encoded.size(), offset) != std::ssize(chunk.encoded))
        return system_failure("write", "a temporary file in " + large_temporary_root(), errno);
      spooled_.push_back({offset, chunk.encoded.size()});
      offset += std::ssize(chunk.encoded);
      batch = chunk.header.after.index;
      return {};
    };
    LOCKSTEP_TRY(backup_.read_logs(logs, append));
    return {};
  }

  Backup backup_;
  Descriptor spool_;
  std::deque<Extent> spooled_;    // The chunks that have not been returned yet.
  std::vector<std::byte> bytes_;  // The last chunk.
};

}  // namespace

std::unique_ptr<HistoryFeed> HistoryFeed::of_members(Clock& clock, std::vector<std::string> names, Get get) {
  return std::make_unique<MemberFeed>(clock, std::move(names), std::move(get));
}

std::unique_ptr<HistoryFeed> HistoryFeed::of_backup(BackupStore& store, std::string scratch) {
  return std::make_unique<BackupFeed>(store, std::move(scratch));
}

}  // namespace lockstep
