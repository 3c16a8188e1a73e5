// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/backtrace.hpp"

#include <cxxabi.h>
#include <dlfcn.h>
#include <dwarf.h>
#include <elfutils/libdwfl.h>
#include <execinfo.h>
#include <fmt/format.h>
#include <unistd.h>
#include <unwind.h>

#include <algorithm>
#include <cstdlib>
#include <memory>
#include <span>

// The linker defines these bounds of the executable's code.
extern "C" const char __executable_start;  // NOLINT(bugprone-reserved-identifier)
extern "C" const char etext;

namespace lockstep {
namespace {

/// The last two names are operator new, without and with an alignment.
constexpr std::array allocator_names{"malloc",         "free",          "calloc", "realloc",
                                     "posix_memalign", "aligned_alloc", "_Znwm",  "_ZnwmSt11align_val_t"};
std::array<std::uintptr_t, allocator_names.size()> allocator_functions;

bool is_in_executable(std::uintptr_t address) {
  return address >= reinterpret_cast<std::uintptr_t>(&__executable_start) &&
         address < reinterpret_cast<std::uintptr_t>(&etext);
}

std::string demangled(const char* name) {
  if (name == nullptr) return "??";
  char* const plain = name[0] == '_' ? abi::__cxa_demangle(name, nullptr, nullptr, nullptr) : nullptr;
  std::string text = plain != nullptr ? plain : name;
  std::free(plain);
  return text;
}

std::string source_position(const char* file, Dwarf_Word line) {
  return file == nullptr ? "" : fmt::format(" at {}:{}", file, line);
}

/// Returns the position of the call that the compiler replaced with `inlined`.
std::string call_position(Dwarf_Die& unit, Dwarf_Die& inlined) {
  Dwarf_Attribute attribute;
  Dwarf_Files* files = nullptr;
  Dwarf_Word file = 0;
  Dwarf_Word line = 0;
  if (dwarf_getsrcfiles(&unit, &files, nullptr) != 0 ||
      dwarf_formudata(dwarf_attr(&inlined, DW_AT_call_file, &attribute), &file) != 0 ||
      dwarf_formudata(dwarf_attr(&inlined, DW_AT_call_line, &attribute), &line) != 0)
    return "";
  return source_position(dwarf_filesrc(files, file, nullptr, nullptr), line);
}

/// Appends a line for each function that is inlined at `address`. Returns the position in the enclosing function.
std::string append_inlined(Dwarf_Die& unit, Dwarf_Addr address, std::size_t number, std::string& text) {
  Dwarf_Line* const row = dwarf_getsrc_die(&unit, address);
  int line = 0;
  if (row == nullptr || dwarf_lineno(row, &line) != 0) return "";
  std::string position = source_position(dwarf_linesrc(row, nullptr, nullptr), static_cast<Dwarf_Word>(line));
  Dwarf_Die* innermost = nullptr;
  Dwarf_Die* scopes = nullptr;
  const int count = dwarf_getscopes(&unit, address, &innermost) > 0 ? dwarf_getscopes_die(innermost, &scopes) : 0;
  for (Dwarf_Die& scope : std::span(scopes, static_cast<std::size_t>(std::max(count, 0)))) {
    if (dwarf_tag(&scope) != DW_TAG_inlined_subroutine) continue;
    Dwarf_Attribute attribute;
    const char* const name = dwarf_formstring(dwarf_attr_integrate(&scope, DW_AT_linkage_name, &attribute));
    text += fmt::format("\n    #{} {} [inlined]{}", number, demangled(name != nullptr ? name : dwarf_diename(&scope)),
                        position);
    position = call_position(unit, scope);
  }
  std::free(innermost);
  std::free(scopes);
  return position;
}

void append_stack_frame(Dwfl* session, Dwarf_Addr address, std::size_t number, std::string& text) {
  Dwfl_Module* const object = dwfl_addrmodule(session, address);
  if (object == nullptr) {
    text += fmt::format("\n    #{} {:#x}", number, address);
    return;
  }
  // Search all compilation units, because clang does not emit the address index that libdw would use.
  Dwarf_Addr bias = 0;
  Dwarf_Die* unit = dwfl_module_nextcu(object, nullptr, &bias);
  while (unit != nullptr && dwarf_haspc(unit, address - bias) != 1) unit = dwfl_module_nextcu(object, unit, &bias);
  std::string position = unit == nullptr ? "" : append_inlined(*unit, address - bias, number, text);
  if (position.empty()) {
    Dwarf_Addr start = 0;
    const char* const file = dwfl_module_info(object, nullptr, &start, nullptr, nullptr, nullptr, nullptr, nullptr);
    position = fmt::format(" in {}+{:#x}", file, address - start);
  }
  text += fmt::format("\n    #{} {}{}", number, demangled(dwfl_module_addrname(object, address)), position);
}

}  // namespace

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
  values[REG_RIP] = *reinterpret_cast<const greg_t*>(values[REG_RSP]) - 1;  // NOLINT(performance-no-int-to-ptr)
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
  // NOLINTNEXTLINE(performance-no-int-to-ptr): the call instruction pushed the address below the caller's stack
  // pointer.
  std::uintptr_t& return_address = reinterpret_cast<std::uintptr_t*>(frames_[depth].stack)[-1];
  if (return_address != frames_[depth].address) return false;
  return_address = 0;
  return true;
#else
  return false;
#endif
}

std::string Backtrace::text() const {
  // Separate debug files are not used, because searching for them can involve the network.
  static constexpr Dwfl_Callbacks callbacks{
      .find_elf = dwfl_linux_proc_find_elf,
      .find_debuginfo = [](Dwfl_Module*, void**, const char*, Dwarf_Addr, const char*, const char*, GElf_Word,
                           char**) { return -1; },
      .section_address = nullptr,
      .debuginfo_path = nullptr};
  const std::unique_ptr<Dwfl, void (*)(Dwfl*)> session(dwfl_begin(&callbacks), dwfl_end);
  if (session != nullptr) {
    dwfl_linux_proc_report(session.get(), getpid());
    dwfl_report_end(session.get(), nullptr, nullptr);
  }
  std::string lines;
  for (std::size_t i = 0; i < count_; ++i) {
    // A return address follows the call instruction, and so may belong to the next source line.
    append_stack_frame(session.get(), frames_[i].address - (i == 0 ? 0 : 1), i, lines);
    if (lines.contains(" lockstep::ActorHost::")) break;  // No outer frame is user code.
  }
  return lines;
}

void Backtrace::print_addresses() const {
  for (const Frame& frame : std::span(frames_).first(count_)) {
    void* const address = reinterpret_cast<void*>(frame.address);  // NOLINT(performance-no-int-to-ptr)
    backtrace_symbols_fd(&address, 1, STDERR_FILENO);
  }
}

}  // namespace lockstep
