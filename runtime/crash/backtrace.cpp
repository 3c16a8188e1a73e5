// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/backtrace.hpp"

#include <dlfcn.h>
#include <execinfo.h>
#include <fmt/format.h>
#include <unistd.h>
#include <unwind.h>

#include <algorithm>
#include <span>

#include "base/log.hpp"
#include "runtime/crash/source_finder.hpp"
#include "runtime/crash/symbolizer.hpp"

// The linker defines these bounds of the executable's code.
extern "C" const char __executable_start;
extern "C" const char etext;

namespace lockstep {
namespace {

/// Symbols of the allocator's functions. The two mangled names are plain and aligned operator new.
constexpr std::array allocator_names{"malloc",         "free",          "calloc", "realloc",
                                     "posix_memalign", "aligned_alloc", "_Znwm",  "_ZnwmSt11align_val_t"};
std::array<std::uintptr_t, allocator_names.size()> allocator_functions;

void append_stack_frame(Symbolizer& symbolizer, std::uintptr_t address, std::size_t number, std::string& text) {
  std::vector<SourceFrame> frames = symbolizer.frames(address);
  for (SourceFrame& frame : frames) {
    if (&frame != &frames.back()) frame.function += " [inlined]";
    text += fmt::format("\n    #{} {}", number, frame.text());
  }
  if (frames.back().file.empty()) text += " in " + symbolizer.object_position(address);
}

}  // namespace

bool is_in_executable(std::uintptr_t address) {
  return address >= reinterpret_cast<std::uintptr_t>(&__executable_start) &&
         address < reinterpret_cast<std::uintptr_t>(&etext);
}

void Backtrace::prepare() {
  std::ranges::transform(allocator_names, allocator_functions.begin(),
                         [](const char* name) { return reinterpret_cast<std::uintptr_t>(dlsym(RTLD_DEFAULT, name)); });
  Backtrace().capture();
}

void Backtrace::capture() {
  const auto visit = [](_Unwind_Context* context, void* argument) {
    Backtrace& self = *static_cast<Backtrace*>(argument);
    int is_interrupted = 0;
    const std::uintptr_t address = _Unwind_GetIPInfo(context, &is_interrupted);
    if (self.count_ == 0 && is_interrupted == 0) return _URC_NO_REASON;  // A frame of the signal handler.
    if (address == 0 || self.count_ == self.frames_.size()) return _URC_END_OF_STACK;
    self.frames_[self.count_++] = {address, _Unwind_GetRegionStart(context), _Unwind_GetCFA(context)};
    return _URC_NO_REASON;
  };
  count_ = 0;
  _Unwind_Backtrace(visit, this);
}

void Backtrace::retry_from_caller([[maybe_unused]] ucontext_t& registers) {
#ifdef __x86_64__
  if (count_ > 1) return;
  greg_t* const values = registers.uc_mcontext.gregs;
  values[REG_RIP] = *reinterpret_cast<const greg_t*>(values[REG_RSP]) - 1;
  values[REG_RSP] += greg_t{sizeof(greg_t)};
  capture();
#endif
}

std::size_t Backtrace::allocator_depth() const {
  std::size_t depth = count_;
  while (depth != 0 && std::ranges::count(allocator_functions, frames_[depth - 1].function) == 0) --depth;
  return depth;
}

std::size_t Backtrace::library_depth() const {
  std::size_t depth = allocator_depth();
  while (depth != count_ && !is_in_executable(frames_[depth].address)) ++depth;
  return depth;
}

[[gnu::no_sanitize_address]] bool Backtrace::fault_on_return() const {
#ifdef __x86_64__
  const std::size_t depth = library_depth();
  if (depth == 0 || depth == count_) return false;
  // The call instruction pushed the return address just below the caller's stack pointer.
  std::uintptr_t& return_address = reinterpret_cast<std::uintptr_t*>(frames_[depth].stack)[-1];
  if (return_address != frames_[depth].address) return false;
  return_address = 0;
  return true;
#else
  return false;
#endif
}

std::string Backtrace::source() const {
  return SourceFinder().find(addresses());
}

std::string Backtrace::text(std::string_view source) const {
  Symbolizer symbolizer;
  std::string lines;
  for (std::size_t i = 0; i < count_; ++i) {
    // A return address follows the call instruction, and so may belong to the next source line.
    append_stack_frame(symbolizer, frames_[i].address - (i == 0 ? 0 : 1), i, lines);
    if (names_host_function(lines)) break;  // The remaining frames are framework code.
  }
  return source_suffix(source) + lines;
}

std::vector<std::uintptr_t> Backtrace::addresses() const {
  std::vector<std::uintptr_t> all;
  for (std::size_t i = 0; i < count_; ++i) all.push_back(frames_[i].address - (i == 0 ? 0 : 1));
  return all;
}

std::vector<std::uintptr_t> Backtrace::program_addresses() const {
  std::vector<std::uintptr_t> own = addresses();
  std::erase_if(own, [](std::uintptr_t address) { return !is_in_executable(address); });
  return own;
}

void Backtrace::print_addresses() const {
  for (const Frame& frame : std::span(frames_).first(count_)) {
    void* const address = reinterpret_cast<void*>(frame.address);
    backtrace_symbols_fd(&address, 1, crash_report_descriptor());
  }
}

}  // namespace lockstep
