// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/lint/executable.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <gelf.h>
#include <sys/auxv.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <memory>

#include "base/aligned_buffer.hpp"
#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "replay/checks/lint/rules.hpp"

namespace lockstep::lint {
namespace {

GElf_Shdr section_header(Elf_Scn* section) {
  GElf_Shdr header{};
  gelf_getshdr(section, &header);
  return header;
}

/// Returns a name from a string table, without a symbol version.
std::string elf_name(Elf* file, std::size_t table, std::size_t offset) {
  const char* const text = elf_strptr(file, table, offset);
  const std::string_view name = text != nullptr ? text : "";
  return std::string(name.substr(0, name.find('@')));
}

SectionKind section_kind(std::string_view name, std::uint64_t flags) {
  if (name.starts_with(".plt")) return SectionKind::import_stubs;
  if ((flags & SHF_EXECINSTR) != 0) return SectionKind::code;
  const bool only_linker_writes = name.contains(".rel.ro") || name.starts_with(".got");
  return (flags & SHF_WRITE) != 0 && !only_linker_writes ? SectionKind::writable : SectionKind::constant;
}

std::uint64_t thread_storage_bytes(Elf* file) {
  GElf_Phdr segment;
  for (int i = 0; gelf_getphdr(file, i, &segment) != nullptr; ++i) {
    if (segment.p_type == PT_TLS) return round_up(segment.p_vaddr + segment.p_memsz, segment.p_align) - segment.p_vaddr;
  }
  return 0;
}

void read_symbols(Elf* file, Elf_Scn* table, Executable& program) {
  GElf_Sym symbol;
  for (int i = 0; gelf_getsym(elf_getdata(table, nullptr), i, &symbol) != nullptr; ++i) {
    if (symbol.st_size == 0 || symbol.st_shndx == SHN_UNDEF) continue;
    const bool is_thread_local = GELF_ST_TYPE(symbol.st_info) == STT_TLS;
    const std::uintptr_t begin = symbol.st_value + (is_thread_local ? -thread_storage_bytes(file) : program.bias);
    const Extent* const section = extent_at(program.sections, begin);
    program.symbols.emplace(begin, Extent{elf_name(file, section_header(table).sh_link, symbol.st_name), begin,
                                          symbol.st_size, section != nullptr ? section->kind : SectionKind::writable});
  }
}

void read_imports(Elf* file, Elf_Scn* relocations, Executable& program) {
  Elf_Scn* const table = elf_getscn(file, section_header(relocations).sh_link);
  GElf_Rela relocation;
  for (int i = 0; gelf_getrela(elf_getdata(relocations, nullptr), i, &relocation) != nullptr; ++i) {
    GElf_Sym symbol{};
    gelf_getsym(elf_getdata(table, nullptr), static_cast<int>(GELF_R_SYM(relocation.r_info)), &symbol);
    if (symbol.st_name != 0)
      program.imports[relocation.r_offset + program.bias] =
          elf_name(file, section_header(table).sh_link, symbol.st_name);
  }
}

/// Parses the signed hexadecimal number at the start of `text`, or returns 0 if there is none. `text` must point into a
/// null-terminated string.
std::uint64_t leading_hex(std::string_view text) {
  return text.empty() ? 0 : std::strtoull(text.data(), nullptr, 16);
}

std::string_view take_word(std::string_view& text) {
  while (text.starts_with(' ')) text.remove_prefix(1);
  const std::string_view word = text.substr(0, text.find(' '));
  text.remove_prefix(word.size());
  return word;
}

/// Returns the constant in a memory operand, such as -0x10 in `%eax,-0x10(%rbx)`, or 0.
std::uint64_t displacement_of(std::string_view operands) {
  const std::size_t at = operands.rfind("0x");
  if (at == std::string_view::npos || operands.substr(0, at).ends_with('$')) return 0;
  return leading_hex(operands.substr(operands.substr(0, at).ends_with('-') ? at - 1 : at));
}

/// Finds the thread-local variable that an instruction uses. An access can span several instructions, so the tracker
/// remembers which registers hold the thread pointer or a variable's offset.
class ThreadLocalTracker {
 public:
  /// Call for each instruction in order. If the instruction uses a thread-local variable, returns that variable's
  /// offset from the thread pointer. Otherwise returns 0.
  std::uint64_t step(std::string_view mnemonic, std::string_view operands) {
    const bool loads_pointer = mnemonic == "mov" && operands.starts_with("%fs:0x0,");
    const bool has_offset = operands.starts_with("$0xffffffff");
    const std::uint64_t immediate = has_offset ? leading_hex(operands.substr(1)) : 0;
    bool uses_pointer = operands.contains("%fs:");
    if (!uses_pointer && !has_offset && registers_.empty()) return 0;
    std::uint64_t offset = displacement_of(operands) + (mnemonic == "add" ? immediate : 0);
    const std::size_t open = std::min(operands.find('('), operands.size());
    const std::string_view terms =
        mnemonic == "add" && open == operands.size() ? operands : operands.substr(open, operands.find(')') - open);
    for (const auto& [name, value] : registers_) {
      if (!terms.contains(name)) continue;
      offset += value;
      uses_pointer |= value == 0;
    }
    const std::string destination(operands.substr(operands.rfind(',') + 1));
    registers_.erase(destination);
    if (mnemonic == "call") registers_.erase("%rax");
    if (destination.starts_with("%r") && (loads_pointer || (mnemonic == "mov" && has_offset)))
      registers_[destination] = immediate;
    return uses_pointer && static_cast<std::int64_t>(offset) < 0 ? offset : 0;
  }

 private:
  // Maps a register to the thread-local offset that it holds, or to 0 if it holds the thread pointer.
  std::map<std::string, std::uint64_t> registers_;
};

class ListingParser {
 public:
  ListingParser(const Executable& program, Instructions& kept) : program_(program), kept_(kept) {}

  /// Parses a line such as `  4f2a:\tlea    0x1b0(%rip),%rax        # 50e1 <name>`.
  void parse(std::string_view line) {
    const std::size_t tab = line.find('\t');
    if (tab == std::string_view::npos) {
      thread_locals_ = {};
      function_ = extent_at(program_.symbols, leading_hex(line) + program_.bias);
      return;
    }
    std::string_view rest = line.substr(tab + 1);
    std::string_view mnemonic = take_word(rest);
    while (is_prefix(mnemonic)) mnemonic = take_word(rest);
    const std::string_view operands = take_word(rest);
    std::uintptr_t target = thread_locals_.step(mnemonic, operands);
    if (target == 0) target = target_of(operands, rest);
    if (is_local(mnemonic, target)) target = 0;
    follows_call_ = mnemonic == "call";
    // An indirect jump shortly after a load from a jump table is a switch statement, not a tail call. Count the
    // instructions since the last one that looks like such a load.
    since_table_load_ =
        mnemonic == "movslq" || mnemonic == "cltq" || operands.contains("(,") ? 0 : since_table_load_ + 1;
    const bool is_indirect = operands.starts_with('*') && target == 0 && (mnemonic == "call" || since_table_load_ > 8);
    if (target != 0 || is_indirect || instruction_rule(mnemonic) != nullptr)
      kept_.emplace_hint(kept_.end(), leading_hex(line) + program_.bias,
                         Instruction{std::string(mnemonic), target, is_indirect});
  }

 private:
  static bool is_prefix(std::string_view word) {
    return word == "lock" || word == "notrack" || word == "bnd" || word == "addr32" || word == "data16" ||
           word == "cs" || word == "fs" || word.starts_with("rex");
  }

  /// Returns true if `target` is inside the current function. A jump to just past its end can also count, because clang
  /// emits such jumps after a call that never returns.
  [[nodiscard]] bool is_local(std::string_view mnemonic, std::uintptr_t target) const {
    if (function_ == nullptr) return false;
    if (target - function_->begin != function_->bytes) return target - function_->begin < function_->bytes;
    return mnemonic.starts_with('j') && (follows_call_ || !program_.symbols.contains(target));
  }

  [[nodiscard]] std::uintptr_t target_of(std::string_view operands, std::string_view comment) const {
    const std::string_view first = take_word(comment);
    if (first == "#") return leading_hex(comment) + program_.bias;
    if (first.starts_with('<')) return leading_hex(operands) + program_.bias;
    if (program_.bias != 0) return 0;
    // In position-dependent code, an address looks like any other constant. Treat a constant as an address if it points
    // into a section of the executable.
    if (extent_at(program_.sections, displacement_of(operands)) != nullptr) return displacement_of(operands);
    const std::uint64_t number = operands.starts_with('$') ? leading_hex(operands.substr(1)) : 0;
    const Extent* const section = extent_at(program_.sections, number);
    return section != nullptr && (section->kind != SectionKind::code || program_.symbols.contains(number)) ? number : 0;
  }

  const Executable& program_;
  Instructions& kept_;
  const Extent* function_ = nullptr;
  bool follows_call_ = false;
  ThreadLocalTracker thread_locals_;
  std::uint64_t since_table_load_ = 0;  // In instructions.
};

std::unexpected<Error> objdump_failure() {
  return fail(ErrorCode::incomplete,
              "cannot disassemble this program with objdump; install GNU binutils (apt install binutils)");
}

Result<void> disassemble_range(const Executable& program, std::uintptr_t begin, std::uintptr_t end,
                               Instructions& kept) {
  int ends[2];
  if (::pipe2(ends, O_CLOEXEC) != 0) return system_failure("capture the output of", "objdump", errno);
  Descriptor write_end(ends[1]);
  const std::unique_ptr<std::FILE, int (*)(std::FILE*)> listing(::fdopen(ends[0], "r"), std::fclose);
  if (listing == nullptr) return system_failure("capture the output of", "objdump", errno);
  auto objdump = ChildProcess::start(
      {.file = "objdump",
       .arguments = {"objdump", "--disassemble", "--no-show-raw-insn",
                     fmt::format("--start-address={:#x}", begin - program.bias),
                     fmt::format("--stop-address={:#x}", end - program.bias), fmt::format("/proc/{}/exe", getpid())},
       .variables = {"LC_ALL=C"},
       .descriptors = {{STDOUT_FILENO, write_end.get()}}});
  write_end.reset();
  ListingParser parser(program, kept);
  char* line = nullptr;
  std::size_t capacity = 0;
  for (ssize_t bytes = 0; (bytes = getline(&line, &capacity, listing.get())) > 0;)
    parser.parse({line, static_cast<std::size_t>(bytes - 1)});
  std::free(line);
  if (!objdump || objdump->wait().shell_status() != 0) return objdump_failure();
  return {};
}

}  // namespace

const Extent* extent_at(const Extents& extents, std::uintptr_t address) {
  const auto next = extents.upper_bound(address);
  if (next == extents.begin()) return nullptr;
  const Extent& extent = std::prev(next)->second;
  return address - extent.begin < extent.bytes ? &extent : nullptr;
}

Result<Executable> read_executable() {
  const Descriptor descriptor(open("/proc/self/exe", O_RDONLY | O_CLOEXEC));
  if (!descriptor.is_open()) return system_failure("open", "/proc/self/exe", errno);
  elf_version(EV_CURRENT);
  const std::unique_ptr<Elf, int (*)(Elf*)> file(elf_begin(descriptor.get(), ELF_C_READ_MMAP, nullptr), elf_end);
  GElf_Ehdr elf;
  if (gelf_getehdr(file.get(), &elf) == nullptr || elf.e_machine != EM_X86_64)
    return fail(ErrorCode::incomplete, "lint reads only x86-64 code; run it with an x86-64 build of this program");
  Executable program;
  program.bias = getauxval(AT_ENTRY) - elf.e_entry;
  for (Elf_Scn* section = nullptr; (section = elf_nextscn(file.get(), section)) != nullptr;) {
    const GElf_Shdr header = section_header(section);
    if ((header.sh_flags & (SHF_ALLOC | SHF_TLS)) != SHF_ALLOC || header.sh_size == 0) continue;
    const std::string name = elf_name(file.get(), elf.e_shstrndx, header.sh_name);
    const std::uintptr_t begin = header.sh_addr + program.bias;
    program.sections[begin] = {name, begin, header.sh_size, section_kind(name, header.sh_flags)};
    if (header.sh_type == SHT_RELA) read_imports(file.get(), section, program);
  }
  for (Elf_Scn* section = nullptr; (section = elf_nextscn(file.get(), section)) != nullptr;) {
    const GElf_Word type = section_header(section).sh_type;
    if (type == SHT_SYMTAB || type == SHT_DYNSYM) read_symbols(file.get(), section, program);
  }
  return program;
}

Result<Instructions> disassemble(const Executable& program, const AddressRanges& parts) {
  constexpr std::uintptr_t max_gap_bytes = 128 << 10;  // Starting objdump again takes as long as reading this much.
  Instructions kept;
  for (auto part = parts.begin(); part != parts.end();) {
    const std::uintptr_t begin = part->first;
    std::uintptr_t end = begin;
    for (; part != parts.end() && part->first <= end + max_gap_bytes; ++part) end = std::max(end, part->second);
    LOCKSTEP_TRY(disassemble_range(program, begin, end, kept));
  }
  if (kept.empty()) return objdump_failure();
  return kept;
}

}  // namespace lockstep::lint
