// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/uring/io_uring.hpp"

#include <algorithm>
#include <cerrno>

#include "base/error.hpp"
#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/io/uring/uring_abi.hpp"

namespace lockstep::io {
namespace {

constexpr unsigned common_flags = IORING_SETUP_CQSIZE | IORING_SETUP_CLAMP;

// Setup flag combinations, tried in order until the kernel accepts one. DEFER_TASKRUN (Linux 6.1) and the older
// COOP_TASKRUN keep completions from interrupting the thread. TASKRUN_FLAG shows when completions are pending.
constexpr unsigned flag_sets[] = {
    IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN | IORING_SETUP_TASKRUN_FLAG | IORING_SETUP_SUBMIT_ALL |
        IORING_SETUP_R_DISABLED | common_flags,
    IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_COOP_TASKRUN | IORING_SETUP_TASKRUN_FLAG | IORING_SETUP_SUBMIT_ALL |
        IORING_SETUP_R_DISABLED | common_flags,
    IORING_SETUP_COOP_TASKRUN | IORING_SETUP_TASKRUN_FLAG | IORING_SETUP_SUBMIT_ALL | common_flags,
    common_flags,
};

// SQPOLL is incompatible with DEFER_TASKRUN and COOP_TASKRUN, because the polling thread runs completions.
constexpr unsigned polled_flag_sets[] = {
    IORING_SETUP_SQPOLL | IORING_SETUP_SQ_AFF | IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_SUBMIT_ALL |
        IORING_SETUP_R_DISABLED | common_flags,
    IORING_SETUP_SQPOLL | IORING_SETUP_SQ_AFF | common_flags,
};

constexpr std::uint32_t smallest_submission_queue = 64;

struct FlagName {
  unsigned flag;
  const char* name;
};
constexpr FlagName flag_names[] = {
    {IORING_SETUP_SQPOLL, "SQPOLL"},
    {IORING_SETUP_SQ_AFF, "SQ_AFF"},
    {IORING_SETUP_SINGLE_ISSUER, "SINGLE_ISSUER"},
    {IORING_SETUP_DEFER_TASKRUN, "DEFER_TASKRUN"},
    {IORING_SETUP_COOP_TASKRUN, "COOP_TASKRUN"},
    {IORING_SETUP_TASKRUN_FLAG, "TASKRUN_FLAG"},
    {IORING_SETUP_SUBMIT_ALL, "SUBMIT_ALL"},
    {IORING_SETUP_R_DISABLED, "R_DISABLED"},
    {IORING_SETUP_CQSIZE, "CQSIZE"},
    {IORING_SETUP_CLAMP, "CLAMP"},
};

constexpr unsigned wants_enter = IORING_SQ_CQ_OVERFLOW | IORING_SQ_TASKRUN;

}  // namespace

std::span<const unsigned> setup_flag_candidates() {
  return flag_sets;
}

std::string setup_flags_text(unsigned flags) {
  std::string text;
  for (const FlagName& known : flag_names) {
    if ((flags & known.flag) == 0) continue;
    if (!text.empty()) text += '|';
    text += known.name;
  }
  return text;
}

int IoUring::open(std::uint32_t submission_entries, std::uint32_t completion_entries, bool single_issuer) {
  return open_with({}, std::span(flag_sets).subspan(single_issuer ? 0 : 2), submission_entries, completion_entries);
}

int IoUring::open_polled(std::uint32_t submission_entries, std::uint32_t completion_entries, unsigned cpu,
                         unsigned idle_ms, bool single_issuer) {
  io_uring_params params{};
  params.sq_thread_cpu = cpu;
  params.sq_thread_idle = idle_ms;
  return open_with(params, std::span(polled_flag_sets).subspan(single_issuer ? 0 : 1), submission_entries,
                   completion_entries);
}

int IoUring::open_with(const io_uring_params& params, std::span<const unsigned> steps, std::uint32_t submission_entries,
                       std::uint32_t completion_entries) {
  LOCKSTEP_ASSERT(!open_, "an io_uring must be opened only once");
  std::uint32_t submissions = submission_entries, completions = completion_entries;
  int result = try_flag_sets(params, steps, submissions, completions);
  // Retry with smaller queues, because they count against RLIMIT_MEMLOCK (64 KiB in some containers). This is safe:
  // entries that do not fit in a queue are buffered, not lost.
  while (result == -ENOMEM && submissions > smallest_submission_queue) {
    submissions /= 2;
    completions = std::max(completions / 2, submissions);
    result = try_flag_sets(params, steps, submissions, completions);
  }
  if (result == 0 && submissions != submission_entries) {
    log(LogLevel::warning, "io",
        "io_uring queues reduced to {} submissions and {} completions by the locked memory limit, which all "
        "processes of this user share; raise ulimit -l",
        submissions, completions);
  }
  return result;
}

int IoUring::try_flag_sets(const io_uring_params& wanted, std::span<const unsigned> steps,
                           std::uint32_t submission_entries, std::uint32_t completion_entries) {
  int result = -EINVAL;
  for (const unsigned flags : steps) {
    io_uring_params params = wanted;
    params.flags = flags;
    params.cq_entries = completion_entries;
    result = io_uring_queue_init_params(submission_entries, &ring_, &params);
    if (result == 0) {
      open_ = true;
      setup_flags_ = flags;
      completion_entries_ = params.cq_entries;
      return 0;
    }
    // Try the next flag combination only after EINVAL, which indicates an unsupported flag.
    if (result != -EINVAL) break;
  }
  return result;
}

int IoUring::bind_to_this_thread() {
  if ((setup_flags_ & IORING_SETUP_R_DISABLED) != 0) {
    if (const int result = abi::enable_rings(ring_); result != 0) return result;
  }
  // Optional: saves a descriptor lookup per system call. Only this thread can use the registration.
  if ((setup_flags_ & IORING_SETUP_SINGLE_ISSUER) != 0) static_cast<void>(io_uring_register_ring_fd(&ring_));
  owner_ = std::this_thread::get_id();
  bound_ = true;
  return 0;
}

void IoUring::close() {
  if (!open_) return;
  if (bound_ && owner_ != std::this_thread::get_id()) abi::forget_registered_descriptor(ring_);
  io_uring_queue_exit(&ring_);
  open_ = false;
  bound_ = false;
}

unsigned IoUring::kernel_flags() const {
  // A relaxed load suffices: the kernel stores the flags before it wakes this thread or returns from io_uring_enter.
  return __atomic_load_n(ring_.sq.kflags, __ATOMIC_RELAXED);
}

bool IoUring::has_completions() const {
  return io_uring_cq_ready(&ring_) != 0 || (kernel_flags() & wants_enter) != 0;
}

io_uring_sqe* IoUring::next_entry() {
  if (waiting_.empty()) {
    if (io_uring_sqe* entry = io_uring_get_sqe(&ring_)) return entry;
    if (bound_) {
      submit();
      if (io_uring_sqe* entry = io_uring_get_sqe(&ring_)) return entry;
    }
  }
  return &waiting_.emplace_back();
}

void IoUring::move_waiting() {
  while (!waiting_.empty()) {
    io_uring_sqe* entry = io_uring_get_sqe(&ring_);
    if (entry == nullptr) return;
    *entry = waiting_.front();
    waiting_.pop_front();
  }
}

void IoUring::check(const char* operation, int result) {
  enters_.add();
  // The errors below are transient. Unsubmitted entries stay queued for the next call.
  if (result >= 0 || result == -EINTR || result == -ETIME || result == -EAGAIN || result == -EBUSY) return;
  log(LogLevel::error, "io", "{}", system_error(operation, "on an io_uring", -result).message);
  LOCKSTEP_ASSERT(false,
                  "io_uring_enter failed: the kernel dropped a completion, or this thread does not own the io_uring");
}

void IoUring::submit() {
  check("io_uring_submit", io_uring_submit(&ring_));
}

void IoUring::submit_and_gather() {
  move_waiting();
  const unsigned flags = kernel_flags();
  if ((flags & IORING_SQ_CQ_OVERFLOW) != 0) overflows_.add();
  const bool polled = (setup_flags_ & IORING_SETUP_SQPOLL) != 0;
  if (polled) submit();  // Makes a system call only if the polling thread is asleep.
  if (!polled && io_uring_sq_ready(&ring_) != 0) {
    check("io_uring_submit_and_get_events", io_uring_submit_and_get_events(&ring_));
    // Submit the entries that did not fit in the queue, until the kernel accepts no more. Any that remain are
    // submitted by the next call.
    for (std::size_t before = 0; !waiting_.empty() && waiting_.size() != before;) {
      before = waiting_.size();
      move_waiting();
      submit();
    }
  } else if ((flags & wants_enter) != 0) {
    check("io_uring_get_events", io_uring_get_events(&ring_));
  }
}

void IoUring::submit_and_sleep(std::int64_t timeout_ns) {
  move_waiting();
  __kernel_timespec timeout{timeout_ns / 1'000'000'000, timeout_ns % 1'000'000'000};
  io_uring_cqe* first = nullptr;
  // Do not sleep while entries are still waiting for space in the submission queue.
  if (!waiting_.empty()) timeout = {};
  __kernel_timespec* limit = timeout_ns < 0 && waiting_.empty() ? nullptr : &timeout;
  check("io_uring_submit_and_wait_timeout", io_uring_submit_and_wait_timeout(&ring_, &first, 1, limit, nullptr));
}

unsigned IoUring::take(std::span<RingCompletion> batch) {
  const unsigned head = *ring_.cq.khead;
  const unsigned count = std::min(io_uring_cq_ready(&ring_), static_cast<unsigned>(batch.size()));
  for (unsigned i = 0; i < count; ++i) {
    const io_uring_cqe& entry = ring_.cq.cqes[(head + i) & (completion_entries_ - 1)];
    batch[i] = {Tag::unpack(entry.user_data), entry.res, entry.flags};
  }
  io_uring_cq_advance(&ring_, count);
  return count;
}

}  // namespace lockstep::io
