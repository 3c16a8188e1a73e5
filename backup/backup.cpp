// SPDX-License-Identifier: Apache-2.0
#include "backup/backup.hpp"

#include <fmt/format.h>
#include <zstd.h>

#include <algorithm>
#include <cinttypes>
#include <cstdio>
#include <cstring>
#include <map>
#include <ranges>

#include "backup/scratch_disk.hpp"
#include "base/log.hpp"
#include "base/temporary_directory.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/skips.hpp"
#include "journal/repair/slice.hpp"
#include "replay/core/history_file.hpp"
#include "replay/core/journal_range.hpp"
#include "replay/core/release_executable.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/upgrade_record.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {
namespace {

using ObjectKind = BackupObject::Kind;

constexpr std::string_view object_kind_names[] = {"gap", "log", "snapshot", "release", "executable", "skip", "break"};
constexpr std::size_t object_block_bytes = 1U << 20U;

std::unexpected<Error> damaged(std::string why) {
  return fail(ErrorCode::corrupt, std::move(why));
}

}  // namespace

// Objects.

std::string BackupObject::name() const {
  return fmt::format("{}-{:012}-{:012}-{}-{}-{:016x}-{}-{:016x}-{:04x}{}{}.zst",
                     object_kind_names[std::to_underlying(kind)], first_batch, last.batch, last.seq, last.time_ns,
                     history, bytes, hash, writer, label.empty() ? "" : "-", label);
}

std::optional<BackupObject> BackupObject::parse(const std::string& name) {
  const std::size_t dash = name.find('-');
  const auto* const kind = std::ranges::find(object_kind_names, std::string_view(name).substr(0, dash));
  if (dash == std::string::npos || kind == std::end(object_kind_names)) return std::nullopt;
  BackupObject object{static_cast<Kind>(kind - object_kind_names)};
  // The comparison below detects any error.
  std::sscanf(&name[dash], "-%" SCNu64 "-%" SCNu64 "-%" SCNu64 "-%" SCNd64 "-%" SCNx64 "-%" SCNu64 "-%" SCNx64 "-%hx",
              &object.first_batch, &object.last.batch, &object.last.seq, &object.last.time_ns, &object.history,
              &object.bytes, &object.hash, &object.writer);
  if (object.is_attachment()) object.label = name.substr(name.rfind('-') + 1, name.rfind('.') - name.rfind('-') - 1);

  const bool has_valid_label = object.label.find_first_not_of("0123456789abcdef.") == std::string::npos;
  const bool is_valid = object.name() == name && object.first_batch != 0 && object.first_batch <= object.last.batch;
  return is_valid && has_valid_label ? std::optional(object) : std::nullopt;
}

std::uint64_t BackupObject::label_number() const {
  return parse_decimal<std::uint64_t>(label.substr(0, label.find('.'))).value_or(0);
}

HistoryBreak BackupObject::marked_break() const {
  const auto last_batch = parse_decimal<std::uint64_t>(label.substr(label.find('.') + 1));
  return {first_batch - 1, label_number(), last_batch.value_or(last.batch)};
}

std::vector<BackupObject> marks_of(const Chunk& chunk) {
  std::vector<BackupObject> marks;
  for (const Chunk::Batch& batch : chunk.batches) {
    const Position end = Position::after(position_after(batch.header));
    const auto add = [&](ObjectKind kind, std::uint64_t first_batch, std::string label) {
      marks.push_back({.kind = kind, .first_batch = first_batch, .last = end, .label = std::move(label)});
    };

    if (const auto activation = activation_in(batch.view()).value_or(std::nullopt))
      add(ObjectKind::release, end.batch, std::to_string(activation->to.release));
    for (const Skip& skip : chunk.skips)
      if (skip.invocation.batch == end.batch) add(ObjectKind::skip, end.batch, skip.invocation.text());
    for (RecordCursor records(batch.payload); const auto record = records.next();)
      if (const auto found = break_in(*record))
        add(ObjectKind::history_break, found->equal_batch + 1,
            fmt::format("{}.{}", found->equal_seq, found->last_batch));
  }
  return marks;
}

ObjectWriter::ObjectWriter(BackupObject object, Descriptor file)
    : object_(std::move(object)), file_(std::move(file)), compressor_(ZSTD_createCCtx(), ZSTD_freeCCtx) {
  if (compressor_ == nullptr) throw std::bad_alloc();
  ZSTD_CCtx_setParameter(compressor_.get(), ZSTD_c_compressionLevel, 1);
}

Result<ObjectWriter> ObjectWriter::create(BackupObject object) {
  return ObjectWriter(std::move(object), LOCKSTEP_TRY(make_anonymous_file()));
}

Result<void> ObjectWriter::append(std::string_view bytes, const Position& last) {
  object_.last = last;
  return compress(bytes, false);
}

Result<void> ObjectWriter::compress(std::string_view bytes, bool is_last) {
  ZSTD_inBuffer input{bytes.data(), bytes.size(), 0};
  for (bool is_done = false; !is_done;) {
    ZSTD_outBuffer output{nullptr, object_block_bytes, block_.size()};
    std::size_t left = 0;
    block_.resize_and_overwrite(object_block_bytes, [&](char* data, std::size_t) {
      output.dst = data;
      left = ZSTD_compressStream2(compressor_.get(), &output, &input, is_last ? ZSTD_e_end : ZSTD_e_continue);
      return output.pos;
    });
    if (ZSTD_isError(left) != 0)
      return fail(ErrorCode::io, fmt::format("cannot compress: {}", ZSTD_getErrorName(left)));
    is_done = is_last ? left == 0 : input.pos == input.size;
    if (block_.empty() || (block_.size() < object_block_bytes && !(is_last && is_done))) continue;
    errno = ENOSPC;  // A short write does not set errno.
    if (::pwrite(file_.get(), block_.data(), block_.size(), static_cast<off_t>(object_.bytes)) != std::ssize(block_))
      return system_failure("write", "a temporary file in " + large_temporary_root(), errno);
    object_.hash = xxh3_64(std::as_bytes(std::span(block_)), object_.hash);
    object_.bytes += block_.size();
    block_.clear();
  }
  return {};
}

Result<void> ObjectWriter::store_in(BackupStore& store) {
  if (compressor_ != nullptr) {
    const auto completed = compress({}, true);
    compressor_.reset();
    if (!completed) failure_ = completed.error();
  }
  if (failure_) return std::unexpected(*failure_);
  return store.put({object_.name(), object_.bytes}, file_.get());
}

HistoryPoint HistoryPoint::parse(std::string_view text, std::uint64_t last_seq) {
  if (text == "start") return {.seq = 0};
  if (const auto time_ns = parse_timestamp(text)) return {.time_ns = *time_ns};
  if (const auto id = InvocationId::parse(text)) return {.batch = id->batch};
  const auto range = text.empty() || text == "end" ? fail(ErrorCode::usage, "") : parse_seq_range(text, last_seq);
  return range ? HistoryPoint{.seq = range->first} : HistoryPoint{};
}

// The listing.

Result<Backup> Backup::open(BackupStore& store, std::string scratch, OnProgress on_progress) {
  Backup backup(store, std::move(scratch), std::move(on_progress));
  LOCKSTEP_TRY(backup.refresh());
  return backup;
}

bool Backup::is_at(const std::string& location) {
  if (BackupStore::is_remote(location)) return true;
  const auto names = PosixDisk().list(location).value_or(std::vector<std::string>());
  return std::ranges::count(names, hard_state_name) == 0 &&
         std::ranges::any_of(names, [](const std::string& name) { return BackupObject::parse(name).has_value(); });
}

Result<void> Backup::refresh() {
  const auto files = LOCKSTEP_TRY(store_->list());
  std::map<std::string, std::string> known_damage;
  objects_.append_range(std::exchange(attachments_, {}));
  for (const BackupObject& object : objects_)
    if (!object.damage.empty()) known_damage[object.name()] = object.damage;
  objects_.clear();
  unfinished_.clear();
  for (const BackupStore::File& file : files) {
    const bool is_unfinished = file.name.ends_with(unfinished_suffix);
    auto object =
        BackupObject::parse(file.name.substr(0, file.name.size() - (is_unfinished ? unfinished_suffix.size() : 0)));
    if (!object) continue;
    if (is_unfinished) {
      unfinished_.push_back(file);
      continue;
    }
    object->stored_ns = file.stored_ns;
    if (const auto known = known_damage.find(file.name); known != known_damage.end()) object->damage = known->second;
    if (file.bytes != object->bytes)
      object->damage = fmt::format("it is {}: it has {} bytes instead of {}",
                                   file.bytes < object->bytes ? "truncated" : "altered", file.bytes, object->bytes);
    if (!objects_.empty() && object->history != objects_.front().history)
      return fail(ErrorCode::incompatible,
                  fmt::format("{} mixes the backups of two clusters, {:016x} and {:016x}; move the files that have one "
                              "of these IDs in their names to another location",
                              store_->location(), objects_.front().history, object->history));
    objects_.push_back(std::move(*object));
  }
  // A log precedes all logs that it contains.
  std::ranges::sort(objects_, {}, [](const BackupObject& each) {
    return std::tuple(each.first_batch, each.kind, ~each.last.batch, each.writer, each.hash);
  });
  std::ranges::copy_if(objects_, std::back_inserter(attachments_), &BackupObject::is_attachment);
  std::erase_if(objects_, std::mem_fn(&BackupObject::is_attachment));
  return {};
}

BackupObject* Backup::find_listed(const std::string& name) {
  const std::optional<BackupObject> wanted = BackupObject::parse(name);
  if (!wanted) return nullptr;

  std::vector<BackupObject>& listed = wanted->is_attachment() ? attachments_ : objects_;
  const auto nearby = std::ranges::equal_range(listed, wanted->first_batch, {}, &BackupObject::first_batch);
  const auto found = std::ranges::find(nearby, name, &BackupObject::name);
  return found == nearby.end() ? nullptr : &*found;
}

Position Backup::end() const {
  const auto last_batch = [](const BackupObject& each) { return each.last.batch; };
  return objects_.empty() ? Position{} : std::ranges::max(objects_, {}, last_batch).last;
}

Position Backup::intact_end() const {
  Position end;
  for (const BackupObject& each : objects_)
    if (each.damage.empty() && each.last.batch > end.batch) end = each.last;
  return end;
}

void Backup::note_replaced(const BackupObject& object) {
  if (BackupObject* const found = find_listed(object.name())) found->damage.clear();
}

std::vector<BackupObject> Backup::logs_after(std::uint64_t batch) const {
  std::vector<BackupObject> logs;
  for (auto next = objects_.begin();;) {
    const BackupObject* longest = nullptr;
    for (; next != objects_.end() && next->first_batch <= batch + 1; ++next)
      if (next->is_intact(ObjectKind::log) && next->last.batch > (longest != nullptr ? longest->last.batch : batch))
        longest = &*next;
    if (longest == nullptr) return logs;
    batch = logs.emplace_back(*longest).last.batch;
  }
}

std::vector<Backup::Range> Backup::ranges() const {
  std::vector<Range> found;
  const auto add = [&](const Position& first) {
    const std::vector<BackupObject> logs = logs_after(first.batch);
    if (first.batch != 0 || !logs.empty()) found.push_back({first, logs.empty() ? first : logs.back().last});
  };
  add({});
  for (const BackupObject& object : objects_)
    if (object.is_intact(ObjectKind::snapshot) && (found.empty() || object.last.batch > found.back().last.batch))
      add(object.last);
  return found;
}

bool Backup::can_restore(const Position& at) const {
  return at.batch == 0 || std::ranges::any_of(ranges(), [&](const Range& range) {
           return range.first.batch <= at.batch && at.batch <= range.last.batch;
         });
}

std::string Backup::Hole::text() const {
  if (kind == Kind::snapshot)
    return fmt::format("snapshot-{:012}-*: no snapshot precedes batches {} to {}, after seq {}", after.batch,
                       after.batch + 1, last_batch, after.seq);
  const std::string batches = fmt::format("batches {} to {}, after seq {}", after.batch + 1, last_batch, after.seq);
  return kind == Kind::gap ? batches + ": the members pruned them before they were copied"
                           : fmt::format("log-{:012}-*: no intact log has {}", after.batch + 1, batches);
}

std::vector<Backup::Hole> Backup::holes() const {
  std::vector<Hole> found;
  Position reached;
  std::optional<Position> needed_snapshot;
  for (const BackupObject& object : objects_) {
    if (object.kind == ObjectKind::snapshot) {
      if (!needed_snapshot || object.last.batch < needed_snapshot->batch) continue;
      if (object.last != needed_snapshot) found.push_back({Hole::Kind::snapshot, *needed_snapshot, object.last.batch});
      needed_snapshot.reset();
    } else if (object.damage.empty() && object.last.batch > reached.batch) {
      if (object.first_batch > reached.batch + 1) found.push_back({Hole::Kind::log, reached, object.first_batch - 1});
      if (object.kind == ObjectKind::gap) {
        if (object.first_batch != 1) found.push_back({Hole::Kind::gap, reached, object.last.batch});
        needed_snapshot = can_restore(object.last) ? std::nullopt : std::optional(object.last);
      }
      reached = object.last;
    }
  }
  return found;
}

std::string Backup::ranges_text() const {
  const auto text = [](const Range& range) { return range.first.text() + " to " + range.last.text(); };
  const std::vector<Range> all = ranges();
  return all.empty() ? "nothing" : join(all, ", and ", text);
}

std::unexpected<Error> Backup::unavailable(const std::string& what) const {
  std::string text = fmt::format("{}: {}", store_->location(), what);
  const auto worst = std::ranges::find_if(objects_, [](const BackupObject& each) { return !each.damage.empty(); });
  if (worst != objects_.end()) text += fmt::format("; {} cannot be used, because {}", worst->name(), worst->damage);
  const std::vector<Hole> all = holes();
  const auto missing = std::ranges::find_if(all, &Hole::is_missing);
  if (worst == objects_.end() && missing != all.end()) text += "; it lacks " + missing->text();
  return fail(worst != objects_.end() || missing != all.end() ? ErrorCode::corrupt : ErrorCode::incomplete,
              fmt::format("{}; the backup can restore {}", text, ranges_text()));
}

// Reading.

/// Fetches the objects, and calls read() with the path of each. Stops and returns false if an object has been removed
/// or if read() finds it corrupt. objects() then reflects that.
Result<bool> Backup::read_each(std::span<const BackupObject> objects,
                               const std::function<Result<void>(const BackupObject&, const std::string&)>& read) {
  constexpr std::uint64_t fetched_bytes = 256U << 20U;
  constexpr std::size_t fetched_files = 1024;
  while (!objects.empty()) {
    std::vector<std::string> names;
    for (std::uint64_t bytes = 0; names.size() < std::min(objects.size(), fetched_files) && bytes < fetched_bytes;) {
      bytes += objects[names.size()].bytes;
      names.push_back(objects[names.size()].name());
    }
    const Result<std::string> directory = store_->fetch(names, scratch_);
    for (const std::string& name : names) {
      const std::string path = directory.value_or("") + "/" + name;
      const Result<void> done = directory ? read(objects.front(), path) : std::unexpected(directory.error());
      objects = objects.subspan(1);
      if (done) continue;
      if (done.error().code == ErrorCode::corrupt) {
        if (BackupObject* const listed = find_listed(name)) listed->damage = done.error().message;
        return false;
      }
      // `backup` removes the logs that it has merged.
      LOCKSTEP_TRY(refresh());
      const auto is_listed = [&](const std::string& each) { return find_listed(each) != nullptr; };
      if (directory ? is_listed(name) : std::ranges::all_of(names, is_listed)) return std::unexpected(done.error());
      return false;
    }
  }
  return true;
}

/// Checks the hash of the file at `path`, and then passes its contents to receive() in parts.
Result<void> Backup::decompress(const BackupObject& object, const std::string& path, const Receive& receive) {
  PosixDisk disk;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  std::vector<std::byte> block(std::min<std::uint64_t>(object_block_bytes, object.bytes + 1));
  std::uint64_t hash = 0, offset = 0;
  for (; const std::size_t bytes = LOCKSTEP_TRY(disk.read(file.id(), offset, block)); offset += bytes)
    hash = xxh3_64(std::span(block).first(bytes), hash);
  if (hash != object.hash || offset != object.bytes)
    return damaged("it is altered: its contents do not match its name");

  const std::unique_ptr<ZSTD_DCtx, decltype(&ZSTD_freeDCtx)> context(ZSTD_createDCtx(), ZSTD_freeDCtx);
  if (context == nullptr) throw std::bad_alloc();
  std::vector<std::byte> plain(ZSTD_DStreamOutSize());
  std::size_t left = 0;
  for (offset = 0; const std::size_t bytes = LOCKSTEP_TRY(disk.read(file.id(), offset, block)); offset += bytes) {
    ZSTD_inBuffer input{block.data(), bytes, 0};
    for (bool has_more = true; has_more;) {
      ZSTD_outBuffer output{plain.data(), plain.size(), 0};
      left = ZSTD_decompressStream(context.get(), &output, &input);
      if (ZSTD_isError(left) != 0)
        return damaged(fmt::format("it cannot be decompressed: {}", ZSTD_getErrorName(left)));
      LOCKSTEP_TRY(receive(std::span(plain).first(output.pos)));
      has_more = input.pos < input.size || (left != 0 && output.pos == output.size);
    }
    read_bytes_ += bytes;
    if (on_progress_) on_progress_(read_bytes_);
  }
  if (left != 0) return damaged("its compressed data is incomplete");
  return {};
}

Result<void> Backup::read_chunks(const BackupObject& log, const std::string& path, const ReceiveChunk& receive) {
  std::vector<std::byte> pending;
  std::optional<JournalPosition> reached;
  const auto split = [&](std::span<const std::byte> part) -> Result<void> {
    pending.append_range(part);
    std::span<const std::byte> rest = pending;
    while (rest.size() >= sizeof(ChunkHeader)) {
      const std::size_t bytes = frame_at<ChunkHeader>(rest).bytes;
      if (bytes > max_chunk_bytes) return damaged("a chunk is too large");
      if (bytes > rest.size()) break;
      const Chunk chunk = LOCKSTEP_TRY(Chunk::decode(rest.first(bytes)));
      const bool continues =
          reached ? chunk.header.before == *reached : chunk.header.before.index + 1 == log.first_batch;
      if (!continues || chunk.header.history != log.history) return damaged("it does not hold the batches in its name");
      reached = chunk.header.after;
      LOCKSTEP_TRY(receive(chunk));
      rest = rest.subspan(bytes);
    }
    pending.erase(pending.begin(), pending.end() - std::ssize(rest));
    return {};
  };
  LOCKSTEP_TRY(decompress(log, path, split));
  if (!pending.empty() || !reached || Position::after(*reached) != log.last)
    return damaged("it does not hold the batches in its name");
  return {};
}

Result<bool> Backup::read_logs(std::span<const BackupObject> logs, const ReceiveChunk& receive) {
  return read_each(logs,
                   [&](const BackupObject& log, const std::string& path) { return read_chunks(log, path, receive); });
}

Result<void> Backup::check(std::vector<BackupObject> objects) {
  std::size_t next = 0;
  const auto read = [&](const BackupObject& object, const std::string& path) -> Result<void> {
    ++next;
    if (object.kind != ObjectKind::log) return decompress(object, path, [](auto) { return Result<void>{}; });
    return read_chunks(object, path, [](const Chunk&) { return Result<void>{}; });
  };
  std::erase_if(objects, [](const BackupObject& each) { return !each.damage.empty(); });
  while (!LOCKSTEP_TRY(read_each(std::span(objects).subspan(next), read))) {
    const auto was_removed = [&](const BackupObject& each) { return find_listed(each.name()) == nullptr; };
    objects.erase(objects.begin(), objects.begin() + static_cast<std::ptrdiff_t>(next));
    next = 0;
    std::erase_if(objects, was_removed);
  }
  return {};
}

Result<std::optional<JournalPosition>> Backup::read_position(std::uint64_t batch) {
  std::optional<JournalPosition> found;
  const auto search_chunk = [&](const Chunk& chunk) -> Result<void> {
    if (chunk.header.before.index == batch) found = chunk.header.before;
    for (const Chunk::Batch& each : chunk.batches)
      if (each.header.index == batch) found = position_after(each.header);
    return {};
  };
  const auto search_snapshot = [&](std::span<const std::byte> part) -> Result<void> {
    if (found || part.empty()) return {};
    SnapshotHeader header;
    if (part.size() < sizeof header) return damaged("it does not hold the state in its name");
    std::memcpy(static_cast<void*>(&header), part.data(), sizeof header);
    found = position_of(header);
    return {};
  };
  const auto search = [&](const BackupObject& object, const std::string& path) {
    return object.kind == ObjectKind::log ? read_chunks(object, path, search_chunk)
                                          : decompress(object, path, search_snapshot);
  };
  for (;;) {
    std::optional<BackupObject> smallest;
    for (const BackupObject& each : objects_) {
      const bool is_in_log =
          each.is_intact(ObjectKind::log) && each.first_batch <= batch + 1 && batch <= each.last.batch;
      const bool is_snapshot = each.is_intact(ObjectKind::snapshot) && each.last.batch == batch;
      if ((is_in_log || is_snapshot) && (!smallest || each.bytes < smallest->bytes)) smallest = each;
    }
    if (!smallest) return std::nullopt;
    found.reset();
    if (LOCKSTEP_TRY(read_each({&*smallest, 1}, search))) return found;
  }
}

Result<bool> Backup::copy_out(const BackupObject& object, const std::string& target) {
  ScratchDisk disk;
  const auto copy = [&](const BackupObject&, const std::string& path) -> Result<void> {
    const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, target, OpenMode::append));
    std::uint64_t offset = 0;
    LOCKSTEP_TRY(decompress(object, path, [&](std::span<const std::byte> part) -> Result<void> {
      if (object.kind == ObjectKind::executable && offset + part.size() > max_executable_bytes)
        return damaged("it is too large for an executable");
      return disk.write(file.id(), std::exchange(offset, offset + part.size()), part);
    }));
    if (object.kind != ObjectKind::snapshot) return {};

    const auto reader = LOCKSTEP_TRY(SnapshotReader::open(disk, target));
    if (Position::after(position_of(reader.header())) == object.last) return {};
    return damaged("it does not hold the state in its name");
  };

  const Result<bool> is_read = read_each({&object, 1}, copy);
  if (!is_read.value_or(false)) static_cast<void>(disk.remove(target));
  return is_read;
}

class Backup::Extractor {
 public:
  Extractor(Backup& backup, const Extraction& wanted, const std::string& directory)
      : backup_(backup), wanted_(wanted), directory_(directory) {}

  Result<void> run() {
    for (const BackupObject& each : backup_.attachments_)
      if (each.kind == ObjectKind::history_break) breaks_.push_back(each.marked_break());

    LOCKSTEP_TRY(disk_.make_directory(directory_));
    while (!LOCKSTEP_TRY(begin())) continue;
    LOCKSTEP_TRY(copy_logs());
    if (!journal_) return backup_.unavailable("the backup has no batches at that position");
    // Within one release, a replay needs neither the executable of the previous release nor its state.
    for (const std::uint64_t activation : wanted_.needs_state ? activations_ : std::vector<std::uint64_t>())
      for (const BackupObject& each : std::vector(backup_.objects_))
        if (each.is_intact(ObjectKind::snapshot) && each.last.batch >= activation &&
            each.last.batch <= position_.batch && LOCKSTEP_TRY(copy_snapshot(each)))
          break;
    LOCKSTEP_TRY(write_history());
    return journal_->finish(snapshot_ ? &*snapshot_ : nullptr);
  }

 private:
  /// Chooses where to start, and copies the snapshot. Returns false if it has to be chosen again.
  Result<bool> begin() {
    range_ = LOCKSTEP_TRY(choose_range());
    position_ = range_.first;
    const BackupObject* start = nullptr;
    for (const BackupObject& each : backup_.objects_) {
      if (!each.is_intact(wanted_.needs_state ? ObjectKind::snapshot : ObjectKind::log)) continue;
      if (each.last.batch < range_.first.batch || each.last.batch > range_.last.batch) continue;
      const bool is_early_enough = each.last.batch == range_.first.batch || !wanted_.from.is_reached_at(each.last);
      if (wanted_.exactly_from ? each.last.batch == *wanted_.exactly_from : is_early_enough) start = &each;
    }
    if (start == nullptr) return true;
    position_ = start->last;
    if (!wanted_.needs_state) return true;
    if (!LOCKSTEP_TRY(copy_snapshot(BackupObject(*start)))) return false;
    snapshot_.emplace(LOCKSTEP_TRY(SnapshotReader::open(disk_, directory_ + "/" + snapshot_name(position_.batch))));
    LOCKSTEP_TRY(open_journal(snapshot_->header().cluster_id, position_of(snapshot_->header())));
    LOCKSTEP_TRY(add_hashes(checkpoint_of(snapshot_->header())));
    return true;
  }

  Result<Range> choose_range() const {
    const std::vector<Range> ranges = backup_.ranges();
    if (wanted_.from.seq != UINT64_MAX && wanted_.from.seq > backup_.end().seq + 1 && !ranges.empty())
      return backup_.unavailable("that position is after the end");
    const HistoryPoint& anchor = wanted_.from.is_start() ? wanted_.to : wanted_.from;
    for (const Range& range : std::views::reverse(ranges)) {
      const bool is_later = wanted_.exactly_from ? range.first.batch > *wanted_.exactly_from
                            : anchor.is_start()  ? &range != &ranges.front()
                                                 : anchor.is_passed_at(range.first);
      if (is_later) continue;
      LOCKSTEP_TRY(require_target(range.last));
      return range;
    }
    return backup_.unavailable(backup_.objects_.empty() ? "there is no backup" : "that position cannot be restored");
  }

  /// Fails if a history that ends at `last` lacks a wanted batch that the backup once had.
  Result<void> require_target(const Position& last) const {
    if (wanted_.to.is_reached_at(last) || last.batch >= end_batch_) return {};
    return backup_.unavailable(fmt::format("the history cannot be followed past seq {}", last.seq));
  }

  Result<bool> copy_snapshot(const BackupObject& snapshot) {
    return backup_.copy_out(snapshot, directory_ + "/" + snapshot_name(snapshot.last.batch));
  }

  /// Lists the breaks of the whole backup, because the copy may lack their records, and any wanted part before a gap.
  Result<void> write_history() {
    HistoryFile content;
    for (const HistoryBreak& range : breaks_)
      if (!std::ranges::contains(content.breaks, range, &KnownBreak::range)) content.breaks.push_back({range});

    const std::vector<Range> ranges = backup_.ranges();
    if (wanted_.from.is_start() && !ranges.empty() && ranges.front().first.batch < range_.first.batch)
      content.gaps.emplace_back(ranges.front().first.seq + 1, range_.first.seq,
                                "the backup has a gap before seq " + std::to_string(range_.first.seq + 1) +
                                    "; `info` lists the earlier ranges, and --to selects one");
    return write_history_file(disk_, directory_, content);
  }

  Result<void> copy_logs() {
    const auto copy = [this](const Chunk& chunk) { return add(chunk); };
    while (!is_complete()) {
      std::vector<BackupObject> logs = backup_.logs_after(position_.batch);
      if (logs.empty()) return require_target(position_);
      const auto last =
          std::ranges::find_if(logs, [&](const BackupObject& each) { return wanted_.to.is_reached_at(each.last); });
      LOCKSTEP_TRY(backup_.read_logs({logs.begin(), last == logs.end() ? last : last + 1}, copy));
    }
    return {};
  }

  [[nodiscard]] bool is_complete() const {
    if (is_exhausted_) return true;
    if (wanted_.exactly_from) return wanted_.to.is_reached_at(position_);
    if (position_.batch >= end_batch_) return true;
    if (lacks_manifest_) return false;
    return wanted_.to.is_passed_at(position_) && (is_hashed_ || !wanted_.needs_state);
  }

  [[nodiscard]] bool ends_with_snapshot() const {
    return wanted_.needs_state && std::ranges::any_of(backup_.objects_, [this](const BackupObject& each) {
             return each.is_intact(ObjectKind::snapshot) && each.last.batch == end_batch_;
           });
  }

  Result<void> add(const Chunk& chunk) {
    auto checkpoint = chunk.checkpoints.begin();
    JournalPosition before = chunk.header.before;
    for (const Chunk::Batch& batch : chunk.batches) {
      if (is_complete() && (wanted_.exactly_from || &batch == &chunk.batches.front())) return {};
      const JournalPosition previous = std::exchange(before, position_after(batch.header));
      if (batch.header.index <= position_.batch) continue;
      if (!journal_) LOCKSTEP_TRY(open_journal(chunk.header.cluster_id, previous));
      if (previous != journal_->position())
        return damaged(fmt::format("it does not continue from batch {} of the earlier objects", previous.index));
      const bool is_activation = is_only(batch.view(), RecordKind::activate);
      is_exhausted_ = is_activation && batch.header.index == end_batch_ && !ends_with_snapshot();
      if (is_exhausted_) return {};
      LOCKSTEP_TRY(journal_->add(batch.view(), batch.manifest));
      position_ = Position::after(before);
      if (is_activation) activations_.push_back(position_.batch);
      if (is_activation || !is_quiet(batch.view())) lacks_manifest_ = is_activation;
      for (RecordCursor records(batch.payload); const auto record = records.next();)
        if (const auto found = break_in(*record)) breaks_.push_back(*found);
      for (const Skip& skip : chunk.skips) {
        if (!skip.overlaps(position_.batch, position_.batch) || std::ranges::count(stored_skips_, skip) != 0) continue;
        LOCKSTEP_TRY(store_skip(disk_, directory_, skip));
        stored_skips_.push_back(skip);
      }

      // A hash in a break may belong to the state that the break has discarded.
      const auto covers = [this](const HistoryBreak& each) { return each.covers(position_.batch); };
      for (; checkpoint != chunk.checkpoints.end() && checkpoint->batch <= position_.batch; ++checkpoint)
        if (checkpoint->batch == position_.batch && std::ranges::none_of(breaks_, covers))
          LOCKSTEP_TRY(add_hashes(*checkpoint));
    }
    return {};
  }

  Result<void> open_journal(const ClusterId& cluster_id, const JournalPosition& before) {
    HardState identity;
    identity.cluster_id = cluster_id;
    journal_.emplace(disk_, directory_, identity, before);
    hashes_.emplace(LOCKSTEP_TRY(HashLog::open(disk_, directory_, cluster_id, 0, UINT64_MAX)));
    return {};
  }

  Result<void> add_hashes(const Checkpoint& checkpoint) {
    is_hashed_ = wanted_.to.is_reached_at(position_);
    // This kind lets a replay tolerate earlier checkpoints whose hashes the member had lost.
    return hashes_->append(hash_entry(checkpoint, HashKind::resumed, false));
  }

  Backup& backup_;
  const Extraction& wanted_;
  const std::string& directory_;
  const std::uint64_t end_batch_ = backup_.end().batch;  // Fixed, because a running backup keeps growing.
  ScratchDisk disk_;
  Range range_;
  Position position_;
  bool is_hashed_ = false;       // The batches have recorded hashes at or after wanted_.to.
  bool is_exhausted_ = false;    // Only an activation is left, and the backup lacks the manifest of its release.
  bool lacks_manifest_ = false;  // No batch since the last activation names the manifest of the new release.
  std::vector<std::uint64_t> activations_;
  std::vector<HistoryBreak> breaks_;  // A backup of version 0.6 has no attachments, so the records count too.
  std::vector<Skip> stored_skips_;
  std::optional<SnapshotReader> snapshot_;
  std::optional<JournalBuilder> journal_;
  std::optional<HashLog> hashes_;
};

Result<void> Backup::extract(const Extraction& wanted, const std::string& directory) {
  return Extractor(*this, wanted, directory).run();
}

}  // namespace lockstep
