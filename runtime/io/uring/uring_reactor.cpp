// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/uring/uring_reactor.hpp"

#include <algorithm>
#include <utility>

#include "base/clock.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/io/io_caps.hpp"

namespace lockstep::io {

UringDisk::UringDisk(IoUring& ring, const std::function<void()>& notify)
    : ring_(ring), background_("lockstep-disk", background_disk_threads, notify) {}

int UringDisk::register_buffer(std::span<std::byte> memory) {
  const iovec buffer{memory.data(), memory.size()};
  const int result = io_uring_register_buffers(ring_.native(), &buffer, 1);
  if (result == 0) registered_ = memory;
  return -result;
}

void UringDisk::submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                             WriteMode mode) {
  const std::uint32_t slot = operations_.begin(file, pieces, token);
  const std::span<const iovec> list = operations_.pieces(slot);
  ring_.queue({TagKind::write, operations_.generation(slot), slot}, [&](io_uring_sqe* entry) {
    const std::size_t at =
        reinterpret_cast<std::uintptr_t>(list[0].iov_base) - reinterpret_cast<std::uintptr_t>(registered_.data());
    if (list.size() == 1 && at < registered_.size()) {
      io_uring_prep_write_fixed(entry, static_cast<int>(file), list[0].iov_base, static_cast<unsigned>(list[0].iov_len),
                                offset, 0);
    } else {
      io_uring_prep_writev(entry, static_cast<int>(file), list.data(), static_cast<unsigned>(list.size()), offset);
    }
    entry->rw_flags = write_flags_of(mode);
    if (mode == WriteMode::background) io_uring_sqe_set_flags(entry, IOSQE_ASYNC);
  });
}

void UringDisk::submit_sync(FileId file, std::uint64_t token) {
  const std::uint32_t slot = operations_.begin(file, {}, token);
  ring_.queue({TagKind::sync, operations_.generation(slot), slot},
              [&](io_uring_sqe* entry) { io_uring_prep_fsync(entry, static_cast<int>(file), IORING_FSYNC_DATASYNC); });
}

void UringDisk::submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) {
  background_.submit([task = std::move(work)] { return run_background(task); }, token);
}

void UringDisk::on_completion(const RingCompletion& completion) {
  const Tag tag = completion.tag;
  LOCKSTEP_ASSERT(tag.matches(operations_.generation(tag.slot)), "a disk operation must complete only once");
  gathered_.push_back(operations_.end(tag.slot, completion.result));
}

std::size_t UringDisk::gather() {
  background_.collect(gathered_);
  return gathered_.size();
}

std::span<const DiskCompletion> UringDisk::poll() {
  gather();
  delivered_.clear();
  std::swap(delivered_, gathered_);
  return delivered_;
}

namespace {

// Since Linux 6.13, one io_uring_enter call delivers at most 20 deferred completions. run_once() therefore repeats the
// call up to `rounds_per_poll` times, and stops early when a call yields fewer than `full_round` completions.
constexpr int rounds_per_poll = 16;
constexpr int full_round = 16;

}  // namespace

Result<std::unique_ptr<Reactor>> UringReactor::make(const ReactorOptions& options) {
  auto reactor = std::make_unique<UringReactor>(options);
  LOCKSTEP_TRY(reactor->start(options));
  return reactor;
}

UringReactor::UringReactor(const ReactorOptions& options)
    : network_(ring_, options, counts_), disk_(ring_, [this] { waker_.wake(); }) {}

UringReactor::~UringReactor() {
  // Wait for in-flight disk I/O. Only the thread that owns the ring can wait for it. Another thread destroys the
  // reactor only after the owner has exited, and the owner's I/O has ended by then.
  while (owner_ == std::this_thread::get_id() && disk_.in_flight() > 0) {
    ring_.submit_and_sleep(-1);
    ring_.reap([this](const RingCompletion& completion) { dispatch(completion); });
  }
  ring_.close();
}

Result<void> UringReactor::start(const ReactorOptions& options) {
  LOCKSTEP_TRY(waker_.open());
  constexpr unsigned sqpoll_idle_ms = 10;
  const int result =
      options.sqpoll_cpu < 0
          ? ring_.open(options.submission_entries, options.completion_entries, !options.changes_owner)
          : ring_.open_polled(options.submission_entries, options.completion_entries,
                              static_cast<unsigned>(options.sqpoll_cpu), sqpoll_idle_ms, !options.changes_owner);
  if (result != 0) return std::unexpected(ring_unavailable(-result));
  return network_.start();
}

void UringReactor::bind_owner() {
  const std::thread::id caller = std::this_thread::get_id();
  if (owner_ == caller) return;
  LOCKSTEP_ASSERT(owner_ == std::thread::id(), "a reactor must be polled only by its owning thread");
  LOCKSTEP_ASSERT(ring_.bind_to_this_thread() == 0, "cannot enable the io_uring");
  owner_ = first_owner_ = caller;
  arm_wake();
}

void UringReactor::change_owner() {
  owner_ = std::this_thread::get_id();
  network_.set_on_loan(owner_ != first_owner_);
}

void UringReactor::arm_wake() {
  ring_.queue({.kind = TagKind::wake}, [this](io_uring_sqe* entry) {
    io_uring_prep_read(entry, waker_.descriptor(), &wake_count_, sizeof wake_count_, 0);
  });
}

void UringReactor::dispatch(const RingCompletion& completion) {
  switch (completion.tag.kind) {
    case TagKind::ignored:
      return;
    case TagKind::wake:
      return arm_wake();
    case TagKind::write:
    case TagKind::sync:
      return disk_.on_completion(completion);
    default:
      return network_.on_completion(completion);
  }
}

int UringReactor::run_once() {
  bind_owner();
  int seen = 0;
  for (int round = 0; round < rounds_per_poll; ++round) {
    network_.prepare();
    ring_.submit_and_gather();
    const int reaped = ring_.reap([this](const RingCompletion& completion) { dispatch(completion); });
    seen += reaped;
    if (reaped < full_round || !ring_.has_completions()) break;
  }
  counts_.completions.add(static_cast<std::uint64_t>(seen));
  return seen + static_cast<int>(disk_.gather());
}

void UringReactor::wait(std::int64_t timeout_ns) {
  bind_owner();
  if (network_.wants_poll() || disk_.gather() > 0 || ring_.has_completions()) return;
  network_.prepare();
  if (network_.deadline_ns() != INT64_MAX) {
    const std::int64_t backoff_ns = std::max<std::int64_t>(network_.deadline_ns() - SystemClock().steady_ns(), 0);
    timeout_ns = timeout_ns < 0 ? backoff_ns : std::min(timeout_ns, backoff_ns);
  }
  if (waker_.begin_sleep()) {
    counts_.sleeps.add();
    ring_.submit_and_sleep(timeout_ns);
  }
  waker_.end_sleep();
}

ReactorCounters UringReactor::counters() const {
  ReactorCounters counters = counts_.read();
  counters.enters = ring_.enters();
  counters.queue_overflows = ring_.overflows();
  counters.wakes = waker_.wakes();
  return counters;
}

}  // namespace lockstep::io
