// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/lint/rules.hpp"

#include <fnmatch.h>

#include <algorithm>
#include <cctype>
#include <span>

#include "runtime/crash/symbolizer.hpp"

namespace lockstep::lint {
namespace {

struct NameGroup {
  const Rule* rule;
  std::string_view patterns;
};

/// Decides which functions and variables from shared libraries a handler may use. The first group that matches a symbol
/// applies. A group with a null rule allows the symbol. Any other group reports it, with that rule's advice. A symbol
/// that matches no group is reported too.
constexpr NameGroup import_groups[] = {
    {&rules::clock,
     "time times clock clock_* gettimeofday timespec_get *sleep std::chrono::*::now "
     "absl::?(*::)@(Now|GetCurrentTimeNanos)"},
    {&rules::entropy, "rand srand random srandom ?rand48 getrandom getentropy arc4random* std::random_device::*"},
    {&rules::environment,
     "*getenv ?(un)setenv putenv *environ localtime* mktime ctime* tzset @(set|use|new)locale strcoll get*id "
     "gethostname getcwd getrusage getauxval uname sysconf get_nprocs sched_get* fe[gs]et* fe*except "
     "std::thread::hardware_concurrency std::locale::global"},
    {&rules::threads, "pthread_* sem_* sched_yield std::thread::* std::condition_variable* std::__future_base*"},
    {&rules::io,
     "open open64 read write close fopen* fread fwrite fclose fflush fget? fput? puts putchar printf fprintf stdin "
     "stdout stderr socket connect send recv system popen std::cin std::cout std::cerr std::clog std::*fstream* "
     "std::*basic_file* std::filesystem::* fmt::*print fmt::*file*"},
    {&rules::libm,
     "?(a|c)@(sin|cos|tan)?(h)?(f|l) @(sincos|atan2|?(c)pow|cbrt|hypot|cabs|erf|erfc|?gamma)?(f|l) "
     "?(c)@(exp|log)?(2|10|m1|1p)?(f|l)"},
    {&rules::unstable_sort, "qsort qsort_r"},
    // Allowed: memory, string and number functions. Some use the locale, which HandlerEnvironment sets to "C".
    {nullptr,
     "operator?new* operator?delete* malloc calloc realloc free aligned_alloc posix_memalign bcmp bsearch "
     "?(__)?(w)mem@(cpy|pcpy|move|set|cmp|chr|rchr|mem) ?(__)st[rp]?(n)@(len|cmp|casecmp|cpy|cat|dup) "
     "str?(r)chr strstr str?(c)spn strpbrk strtok_r wcslen ?(__isoc23_)strto@(?(u)l?(l)|d|f) ato@(i|l|ll|f) "
     "?(__)?(v)s?(n)printf *sscanf is@(alnum|alpha|blank|cntrl|?(x)digit|graph|lower|print|punct|space|upper) "
     "tolower toupper __ctype_* __errno_location ?(l|ll)@(abs|div) hton? ntoh? gmtime_r timegm strftime"},
    // IEEE 754 defines these results exactly. The SDK replaces fmin and fmax, and SourceFile reports the special cases.
    {nullptr,
     "@(sqrt|fabs|floor|ceil|trunc|?(l|ll)@(round|rint)|nearbyint|fmod|remainder|fmin|fmax|fma|frexp|ldexp|scalbn|"
     "nan|fdim|modf|copysign|nextafter|?(i)logb)?(f) frexpl"},
    // The language runtime, failed assertions and sanitizers.
    {nullptr,
     "__cxa_* __cxxabiv1::* _Unwind_* __gxx_personality_v0 __dynamic_cast __*[dst][cif][234] __float* __fix* abort "
     "__assert_fail __stack_chk_fail __libc_single_threaded __?san_* __ubsan_* __sanitizer_* std::terminate "
     "std::__glibcxx_assert_fail std::nothrow std::__throw_* std::*exception* std::bad_* std::*_error?(::*) "
     "std::piecewise_construct std::nullopt std::in_place* std::allocator_arg std::ignore "
     "std::invalid_argument* std::out_of_range* std::*_category* std::type_info::* std::_Sp_make_shared_tag::*"},
    // Containers and formatting in memory.
    {nullptr,
     "std::allocator* std::?(__cxx11::)basic_?(i|o)string* std::_Rb_tree_* std::__detail::_List_node_base::* "
     "std::__detail::_Prime_rehash_policy::* std::_Hash_bytes std::to_chars std::from_chars std::pmr::* "
     "std::?(basic_)@(i|o|io)stream* std::basic_streambuf* std::basic_ios* std::ios_base* std::__?stream_* "
     "std::operator* std::getline std::endl std::flush std::ws std::locale* std::*_facet std::ctype* std::codecvt* "
     "std::*numpunct* std::*collate* std::time_put* fmt::* flatbuffers::*Locale*"},
};

constexpr NameGroup function_groups[] = {
    {&rules::hash_order, "std::unordered_*::?(c)begin"},
    {&rules::hash_iterator, "std::__detail::_Node_*iterator::operator++"},
    {&rules::hash_value, "std::hash::operator() std::unordered_*::bucket*"},
    {&rules::distribution,
     "std::*_distribution::operator() std::generate_canonical std::?(ranges::__)@(shuffle|sample)?(_fn::*)"},
    {&rules::compiler_text, "std::type_in@(fo|dex)::@(name|hash_code|before)"},
    {&rules::unstable_sort, "std::?(ranges::__)@(partition|nth_element)?(_fn::*)"},
    {&rules::indirect_call, "std::?(move_only_)function::operator()"},
};

constexpr std::string_view unstable_sorts =
    "std::?(ranges::__)@(sort|partial_sort|partial_sort_copy|pop_heap|sort_heap)?(_fn::*) std::priority_queue::pop";
constexpr std::string_view stable_sorts = "std::?(ranges::__)@(stable_sort|m??_element)?(_fn::*)";
constexpr std::string_view ordered_inserts =
    "std::@(?(multi)@(set|map)|priority_queue)::@(insert*|*emplace*|push|operator\\[\\]|?(c)?(r)begin)";

const Rule* first_match(const std::string& name, std::span<const NameGroup> groups, const Rule* otherwise) {
  const auto found =
      std::ranges::find_if(groups, [&](const NameGroup& group) { return matches(name, group.patterns); });
  return found == groups.end() ? otherwise : found->rule;
}

/// Returns the first template argument in `text`.
std::string first_template_argument(std::string_view text) {
  std::string argument;
  int depth = 0;
  for (const char c : text.substr(text.find('<') + 1)) {
    if (depth == 0 && (c == ',' || c == '>')) break;
    depth += c == '<' ? 1 : c == '>' ? -1 : 0;
    if (c != ' ') argument += c;
  }
  return argument;
}

bool is_pointer_type(const std::string& type) {
  return type.ends_with('*') || matches(type, "std::@(unique|shared|weak)_ptr<*") ||
         (matches(type, "std::@(pair|tuple)<*") && type.contains('*'));
}

/// Returns true if the elements of a range or iterator type are pointers.
bool holds_pointers(const std::string& type) {
  if (type.ends_with('*')) return is_pointer_type(type.substr(0, type.size() - 1));
  const std::string inner = first_template_argument(type);
  return type.starts_with("__gnu_cxx::__normal_iterator<") ? holds_pointers(inner) : is_pointer_type(inner);
}

/// Returns true if a sort involves no user type, comparator or projection. Elements that compare equal are then
/// identical, so an unstable sort is still deterministic.
bool has_only_library_types(std::string_view signature) {
  std::string word;
  for (const char c : signature) {
    if (std::isalnum(static_cast<unsigned char>(c)) != 0 || c == '_' || c == ':') {
      word += c;
      continue;
    }
    if (!word.empty() && !matches(word,
                                  "std::* __* lockstep::* ::* [0-9]* const ?(un)signed char short int long bool float "
                                  "double void true false"))
      return false;
    word.clear();
  }
  return !signature.contains("(*") && !signature.contains("::*");
}

}  // namespace

bool matches(const std::string& name, std::string_view patterns) {
  while (!patterns.empty()) {
    const std::string pattern(patterns.substr(0, patterns.find(' ')));
    if (fnmatch(pattern.c_str(), name.c_str(), FNM_EXTMATCH) == 0) return true;
    patterns.remove_prefix(std::min(patterns.size(), pattern.size() + 1));
  }
  return false;
}

bool selects(std::string_view code, const std::string& name, const std::string& source, const std::string& object) {
  const auto fits = [&](const std::string& text, const std::string& before, const char* after) {
    return !text.empty() && fnmatch((before + std::string(code) + after).c_str(), text.c_str(), FNM_EXTMATCH) == 0;
  };
  // A pattern for names must not match the directory of the application by accident.
  if (code.contains('/')) return fits(source, "", "");
  return fits(name, "", "?(::*)") || fits(source, "*/include/?(*/)", "/*") ||
         fits(object.substr(object.rfind('/') + 1), "?(lib)", "?([-_]*).so*");
}

const Rule* import_rule(std::string_view symbol) {
  if (symbol.starts_with("typeinfo ")) return nullptr;
  if (symbol == "std::locale::locale(char const*)") return &rules::environment;
  // With _FORTIFY_SOURCE, a call to NAME becomes one to __NAME_chk.
  if (symbol.starts_with("__") && symbol.ends_with("_chk")) symbol = symbol.substr(2, symbol.size() - 6);
  return first_match(qualified_name(symbol), import_groups, &rules::unknown_import);
}

const Rule* function_rule(std::string_view function) {
  const std::string name = qualified_name(function);
  if (name.starts_with("absl::"))
    return matches(name, "*::raw_hash_set::?(c)begin *::raw_hash_set::*iterator::operator++") ? &rules::seeded_hash
                                                                                              : nullptr;
  if (!name.starts_with("std::")) return nullptr;
  if (matches(name, ordered_inserts)) {
    const std::size_t container = function.find(name.substr(0, name.rfind("::")) + '<');
    const std::string type(function.substr(std::min(container, function.size())));
    const bool compares_keys = matches(type, "*,?std::?(owner_|ranges::)@(less|greater)*");
    return compares_keys && is_pointer_type(first_template_argument(type)) ? &rules::address_order : nullptr;
  }
  const bool is_unstable = matches(name, unstable_sorts);
  if (!is_unstable && !matches(name, stable_sorts)) return first_match(name, function_groups, nullptr);
  if (function.contains(name)) function.remove_prefix(function.find(name));
  const bool has_comparator = matches(std::string(function), "*lambda* *$_* *\\(\\** *::\\**");
  if (!has_comparator && holds_pointers(first_template_argument(function))) return &rules::address_order;
  return is_unstable && !has_only_library_types(function) ? &rules::unstable_sort : nullptr;
}

const Rule* instruction_rule(std::string_view mnemonic) {
  if (mnemonic.starts_with('f')) return &rules::x87;
  if (mnemonic.starts_with("vfm") || mnemonic.starts_with("vfnm")) return &rules::fused;
  if (mnemonic.starts_with('v')) mnemonic.remove_prefix(1);
  // The prefix "rd" covers rdtsc, rdrand, rdseed, rdpid and rdpmc. The results of rcp and rsqrt differ between vendors.
  static constexpr std::string_view prefixes[] = {"rd",    "cpuid",   "xgetbv",  "sys",   "rcp",
                                                  "rsqrt", "ldmxcsr", "stmxcsr", "xbegin"};
  for (const std::string_view prefix : prefixes) {
    if (mnemonic.starts_with(prefix)) return &rules::instruction;
  }
  return mnemonic == "int" ? &rules::instruction : nullptr;
}

bool is_library_variable(std::string_view symbol) {
  return symbol.starts_with("guard variable ") || symbol.starts_with("_ZGV") ||
         matches(qualified_name(symbol),
                 "std::* fmt::* flatbuffers::* lockstep::* __dso_handle __tls_guard __gcov* __llvm* __prof* __?san*");
}

}  // namespace lockstep::lint
