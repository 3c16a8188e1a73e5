// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/store_watch.hpp"

#include <cxxabi.h>
#include <execinfo.h>
#include <sys/mman.h>
#include <sys/syscall.h>

#include <algorithm>
#include <atomic>
#include <exception>
#include <optional>

#include "lockstep/detail/digest.hpp"

namespace lockstep {
namespace {

std::atomic<StoreWatch*> active_store_watch = nullptr;  // Sequentially consistent.

}  // namespace

void set_single_step([[maybe_unused]] void* context, [[maybe_unused]] bool enabled) {
#ifdef __x86_64__
  constexpr greg_t trap_flag = 0x100;
  greg_t& flags = static_cast<ucontext_t*>(context)->uc_mcontext.gregs[REG_EFL];
  flags = enabled ? flags | trap_flag : flags & ~trap_flag;
#endif
}

const std::uint8_t* instruction_of([[maybe_unused]] const void* context) {
#ifdef __x86_64__
  return reinterpret_cast<const std::uint8_t*>(static_cast<const ucontext_t*>(context)->uc_mcontext.gregs[REG_RIP]);
#else
  return nullptr;
#endif
}

bool is_at_signal_mask_change([[maybe_unused]] const void* context) {
#ifdef __x86_64__
  const greg_t* const registers = static_cast<const ucontext_t*>(context)->uc_mcontext.gregs;
  const auto* const code = instruction_of(context);
  return registers[REG_RAX] == SYS_rt_sigprocmask && code != nullptr && code[0] == 0x0F && code[1] == 0x05;  // syscall
#else
  return false;
#endif
}

std::optional<SourceFrame> innermost_user_frame(std::span<const std::uintptr_t> stack, bool crosses_host,
                                                Symbolizer& symbolizer) {
  for (const std::uintptr_t address : stack) {
    for (const SourceFrame& frame : symbolizer.frames(address)) {
      if (!crosses_host && names_host_function(frame.function)) return std::nullopt;
      // A WriteChecker writes when it reverts a store.
      if (frame.function.contains("lockstep::Executor::") || frame.function.contains("lockstep::WriteChecker::"))
        return std::nullopt;
      if (!frame.is_library() && !frame.file.ends_with("_generated.h")) return frame;
    }
  }
  return std::nullopt;
}

namespace {

void replace_handler(int signal, void (*handler)(int, siginfo_t*, void*), struct sigaction& previous) {
  struct sigaction action = {};
  action.sa_sigaction = handler;
  action.sa_flags = SA_SIGINFO;
  ::sigaction(signal, &action, &previous);
}

/// Like Backtrace::program_addresses(), for the calling code.
std::vector<std::uintptr_t> own_call_stack() {
  std::array<void*, 32> frames{};
  const auto count = static_cast<std::size_t>(::backtrace(frames.data(), frames.size()));
  std::vector<std::uintptr_t> addresses;
  for (void* const frame : std::span(frames).first(count)) {
    const std::uintptr_t address = reinterpret_cast<std::uintptr_t>(frame) - 1;
    if (is_in_executable(address)) addresses.push_back(address);
  }
  return addresses;
}

std::span<const std::byte> part_or_nothing(std::span<const std::byte> memory, std::uint64_t offset,
                                           std::uint64_t bytes) {
  return offset + bytes <= memory.size() ? memory.subspan(offset, bytes) : memory.first(0);
}

}  // namespace

void StoreWatch::start() {
  if (StoreWatch* none = nullptr; !is_supported || !active_store_watch.compare_exchange_strong(none, this)) return;
  Backtrace::prepare();
  for (std::size_t i = 0; i < fault_signals.size(); ++i)
    replace_handler(fault_signals[i], on_fault, previous_faults_[i]);
  replace_handler(SIGTRAP, on_step, previous_step_);
  protect(PROT_READ);
}

void StoreWatch::move(std::size_t index, std::span<const std::byte> range) {
  if (active_store_watch != this) return;
  protect(PROT_READ | PROT_WRITE);
  ranges_.at(index).bytes = range;
  protect(PROT_READ);
}

void StoreWatch::step_to_failure() {
  if (active_store_watch != this) return;
  steps_left_ = 1'000'000;
  ::raise(SIGTRAP);
}

void StoreWatch::stop() {
  if (active_store_watch != this) return;
  steps_left_ = 0;
  protect(PROT_READ | PROT_WRITE);
  for (std::size_t i = 0; i < fault_signals.size(); ++i) ::sigaction(fault_signals[i], &previous_faults_[i], nullptr);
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

void StoreWatch::on_fault(int signal, siginfo_t* info, void* context) {
  StoreWatch& self = *active_store_watch;
  // If an instruction faults again although the watched pages are now writable, it is a real crash. stop() restores the
  // previous signal handler, which receives the fault when the instruction is retried.
  const bool is_crash = self.target_ != nullptr || signal != SIGSEGV || info->si_code != SEGV_ACCERR;
  set_single_step(context, !is_crash);
  // The stack cannot be unwound after a call through a null pointer.
  if (is_crash && self.steps_left_ != 0 && instruction_of(context) != nullptr) self.failure_.capture();
  if (is_crash) return self.stop();
  self.protect(PROT_READ | PROT_WRITE);
  self.target_ = static_cast<const std::byte*>(info->si_addr);
  self.stack_.capture();
  for (Range& range : self.ranges_) range.hash = xxh3_64(range.bytes, 0);
}

void StoreWatch::on_step(int, siginfo_t*, void* context) {
  StoreWatch& self = *active_store_watch;
  if (self.target_ != nullptr) self.finish_store();
  if (self.steps_left_ != 0) self.check_for_failure(context);
  set_single_step(context, self.steps_left_ != 0);
}

void StoreWatch::finish_store() {
  for (Range& range : ranges_) {
    // A wide store can start before the range and extend into it. Comparing the hash detects that case.
    const bool starts_inside = target_ >= range.bytes.data() && target_ < range.bytes.data() + range.bytes.size();
    if (starts_inside || range.hash != xxh3_64(range.bytes, 0))
      range.stacks[range.hits++ % range.stacks.size()] = stack_;
  }
  target_ = nullptr;
  protect(PROT_READ);
}

void StoreWatch::check_for_failure(const void* context) {
  --steps_left_;
  // A `catch` block only passes on an earlier failure.
  const bool is_in_catch = abi::__cxa_current_exception_type() != nullptr;
  if (std::uncaught_exceptions() > exceptions_ && !is_in_catch) last_throw_.capture();
  exceptions_ = std::uncaught_exceptions();
  const TrapKind trap = detail::pending_trap();
  if (trap == TrapKind::exception) {  // The stack has been unwound by now.
    failure_ = last_throw_;
  } else if (trap != TrapKind::none) {
    failure_.capture();
  }
  if (trap != TrapKind::none || is_at_signal_mask_change(context)) steps_left_ = 0;
}

std::vector<SourceFrame> StoreWatch::stores(std::size_t index, Symbolizer& symbolizer) const {
  const Range& range = ranges_.at(index);
  std::vector<SourceFrame> found;
  for (std::size_t hit = range.hits - std::min(range.hits, range.stacks.size()); hit < range.hits; ++hit) {
    const auto frame = innermost_user_frame(range.stacks[hit % range.stacks.size()].program_addresses(),
                                            /*crosses_host=*/false, symbolizer);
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

StoreFinder::StoreFinder(HostHandle host, Choose choose) : host_(host), choose_(std::move(choose)) {
  host.observe_invocations(this);
}

void StoreFinder::before(const Invocation& invocation) {
  if (!running_.empty()) {
    note_writer();
    const Range* const invoke = range_of_running(Place::invoke);
    if (invoke != nullptr && invoke->offset == running_.back().invokes) invoke_stack_ = own_call_stack();
    ++running_.back().invokes;
  }
  running_.push_back({invocation.info.id});
  if (!watch_ && invocation.is_first) start_watch(invocation);
  if (const Range* const effect = range_of_running(Place::effect)) {
    const std::span<const std::byte> staged = host_.stage().staged();
    const std::span stage(staged.data(), host_.stage().limits().handler_effect_bytes);
    watch_->move(effect_range, part_or_nothing(stage, staged.size() + effect->offset, effect->bytes));
    watch_->move(refusal_range, stage.first(effect->bytes));
  }
  if (range_of_running(Place::failure) != nullptr) watch_->step_to_failure();
}

void StoreFinder::start_watch(const Invocation& invocation) {
  ranges_ = choose_(invocation);
  if (ranges_.empty()) return;
  found_effect_.reset();
  invoke_stack_.clear();
  first_range_hits_ = 0;
  const std::span<const std::byte> arena = watchable_memory(*invocation.actor.arena);
  watch_.emplace();
  for (const Range& range : std::span(ranges_).first(std::min(ranges_.size(), StoreWatch::max_ranges)))
    watch_->add(part_or_nothing(arena, range.offset, range.place == Place::arena ? range.bytes : 0));
  watch_->start();
}

void StoreFinder::after(TrapKind trap, std::span<const std::byte> effects) {
  note_writer();
  if (const Range* const effect = range_of_running(Place::effect)) {
    watch_->move(effect_range, {});
    watch_->move(refusal_range, {});
    if (trap == TrapKind::refused) found_effect_ = refusal_range;
    if (trap == TrapKind::none && effect->offset < effects.size()) found_effect_ = effect_range;
  }
  running_.pop_back();
  if (!running_.empty() || !watch_) return;
  watch_->stop();
  if (!symbolizer_) symbolizer_.emplace();
  for (std::size_t i = 0; i < ranges_.size(); ++i) *ranges_[i].stores = lines_of(i);
  ranges_.clear();
  watch_.reset();
}

void StoreFinder::note_writer() {
  if (!watch_ || watch_->hits(0) == first_range_hits_) return;
  first_range_hits_ = watch_->hits(0);
  last_writer_ = running_.back().id;
}

const StoreFinder::Range* StoreFinder::range_of_running(Place place) const {
  const auto range = std::ranges::find(ranges_, place, &Range::place);
  return range != ranges_.end() && range->handler == running_.back().id ? &*range : nullptr;
}

std::vector<SourceFrame> StoreFinder::lines_of(std::size_t index) {
  const Place place = ranges_[index].place;
  if (place == Place::arena) return watch_->stores(index, *symbolizer_);
  if (place == Place::effect) {
    if (!found_effect_) return {};
    // The earlier writes belong to effects that were discarded.
    const std::vector<SourceFrame> lines = watch_->stores(*found_effect_, *symbolizer_);
    return lines.empty() ? lines : std::vector{lines.back()};
  }
  const auto stack = place == Place::invoke ? invoke_stack_ : watch_->failure().program_addresses();
  const auto frame = innermost_user_frame(stack, /*crosses_host=*/true, *symbolizer_);
  if (!frame) return {};
  return {*frame};
}

}  // namespace lockstep
