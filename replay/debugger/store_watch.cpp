// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/store_watch.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <atomic>
#include <optional>

#include "lockstep/detail/digest.hpp"

namespace lockstep {
namespace {

std::atomic<StoreWatch*> active_store_watch = nullptr;  // Sequentially consistent.

void set_single_step([[maybe_unused]] void* context, [[maybe_unused]] bool enabled) {
#ifdef __x86_64__
  constexpr greg_t trap_flag = 0x100;
  greg_t& flags = static_cast<ucontext_t*>(context)->uc_mcontext.gregs[REG_EFL];
  flags = enabled ? flags | trap_flag : flags & ~trap_flag;
#endif
}

void replace_handler(int signal, void (*handler)(int, siginfo_t*, void*), struct sigaction& previous) {
  struct sigaction action = {};
  action.sa_sigaction = handler;
  action.sa_flags = SA_SIGINFO;
  ::sigaction(signal, &action, &previous);
}

std::optional<SourceFrame> innermost_user_frame(const Backtrace& stack, Symbolizer& symbolizer) {
  for (const std::uintptr_t address : stack.program_addresses()) {
    for (const SourceFrame& frame : symbolizer.frames(address)) {
      // A WriteChecker writes when it reverts a store.
      if (frame.function.contains("lockstep::ActorHost::") || frame.function.contains("lockstep::WriteChecker::"))
        return std::nullopt;
      if (!frame.is_library() && !frame.file.ends_with("_generated.h")) return frame;
    }
  }
  return std::nullopt;
}

}  // namespace

void StoreWatch::start() {
  if (StoreWatch* none = nullptr; !is_supported || !active_store_watch.compare_exchange_strong(none, this)) return;
  Backtrace::prepare();
  replace_handler(SIGSEGV, on_fault, previous_fault_);
  replace_handler(SIGTRAP, on_step, previous_step_);
  protect(PROT_READ);
}

void StoreWatch::stop() {
  if (active_store_watch != this) return;
  protect(PROT_READ | PROT_WRITE);
  ::sigaction(SIGSEGV, &previous_fault_, nullptr);
  ::sigaction(SIGTRAP, &previous_step_, nullptr);
  active_store_watch = nullptr;
}

void StoreWatch::protect(int protection) const {
  for (const Range& range : ranges_) {
    if (range.bytes.empty()) continue;
    const std::size_t into_page = reinterpret_cast<std::uintptr_t>(range.bytes.data()) % 4096;
    ::mprotect(const_cast<std::byte*>(range.bytes.data()) - into_page, into_page + range.bytes.size(), protection);
  }
}

void StoreWatch::on_fault(int, siginfo_t* info, void* context) {
  StoreWatch& self = *active_store_watch;
  // If an instruction faults again although the watched pages are now writable, it is a real crash. stop() restores the
  // previous signal handler, which receives the fault when the instruction is retried.
  const bool is_crash = self.target_ != nullptr || info->si_code != SEGV_ACCERR;
  set_single_step(context, !is_crash);
  if (is_crash) return self.stop();
  self.protect(PROT_READ | PROT_WRITE);
  self.target_ = static_cast<const std::byte*>(info->si_addr);
  self.stack_.capture();
  for (Range& range : self.ranges_) range.hash = xxh3_64(range.bytes, 0);
}

void StoreWatch::on_step(int, siginfo_t*, void* context) {
  StoreWatch& self = *active_store_watch;
  for (Range& range : self.ranges_) {
    // A wide store can start before the range and extend into it. Comparing the hash detects that case.
    const bool starts_inside =
        self.target_ >= range.bytes.data() && self.target_ < range.bytes.data() + range.bytes.size();
    if (starts_inside || range.hash != xxh3_64(range.bytes, 0))
      range.stacks[range.hits++ % range.stacks.size()] = self.stack_;
  }
  self.target_ = nullptr;
  set_single_step(context, false);
  self.protect(PROT_READ);
}

std::vector<SourceFrame> StoreWatch::stores(std::size_t index, Symbolizer& symbolizer) const {
  const Range& range = ranges_.at(index);
  std::vector<SourceFrame> found;
  for (std::size_t hit = range.hits - std::min(range.hits, range.stacks.size()); hit < range.hits; ++hit) {
    const auto frame = innermost_user_frame(range.stacks[hit % range.stacks.size()], symbolizer);
    if (!frame) continue;
    std::erase_if(found, [&](const SourceFrame& earlier) { return earlier.text() == frame->text(); });
    found.push_back(*frame);
  }
  return found;
}

std::span<const std::byte> watchable_memory(Arena& arena) {
  arena.reserve_guard(std::max(arena.capacity_bytes(), GrowingBuffer::mapped_bytes));
  return {arena.image().data(), arena.capacity_bytes()};
}

StoreFinder::StoreFinder(ActorHost& host, Choose choose) : host_(host), choose_(std::move(choose)) {
  host.observe_invocations(this);
}

void StoreFinder::before(const Invocation& invocation) {
  ++depth_;
  if (watch_ || !invocation.is_first) return;
  ranges_ = choose_(invocation);
  if (ranges_.empty()) return;
  ranges_.resize(std::min(ranges_.size(), StoreWatch::max_ranges));
  const std::span<const std::byte> arena = watchable_memory(*invocation.actor.arena);
  // The effects of an invoked handler have no fixed place.
  const std::span output(host_.stage().staged().data(),
                         invocation.delivery.is_invoked ? 0 : host_.stage().bytes_left());
  watch_.emplace();
  for (const Range& range : ranges_) {
    const auto memory = range.is_output ? output : arena;
    watch_->add(range.offset + range.bytes <= memory.size() ? memory.subspan(range.offset, range.bytes)
                                                            : memory.first(0));
  }
  watch_->start();
}

void StoreFinder::after(TrapKind, std::span<const std::byte>) {
  if (--depth_ != 0 || !watch_) return;
  watch_->stop();
  if (!symbolizer_) symbolizer_.emplace();
  for (std::size_t i = 0; i < ranges_.size(); ++i) *ranges_[i].stores = watch_->stores(i, *symbolizer_);
  watch_.reset();
}

}  // namespace lockstep
