//! The content of a file: as processes read it, and as far as it is durable.

use std::collections::VecDeque;
use std::rc::Rc;

use rand::Rng;
use rand::rngs::StdRng;

pub const PAGE: usize = 4096;
const SECTOR: usize = 512;
static ZEROS: [u8; PAGE] = [0; PAGE];

/// `None` is a page of zeros. Versions of a file share the pages in which they do not differ.
type Page = Option<Rc<[u8; PAGE]>>;

/// In the last page, the bytes after `length` are zeros.
#[derive(Clone, Default)]
struct Content {
    length: usize,
    pages: Vec<Page>,
}

#[derive(Clone)]
enum Change {
    Length(usize),
    /// A page with its number.
    Page(usize, Page),
}

#[derive(Clone, Default)]
pub struct File {
    visible: Content,
    durable: Content,
    /// Changes that lead from `durable` to `visible`, with their sequence numbers.
    unsynced: VecDeque<(u64, Change)>,
}

fn bytes_of(page: &Page) -> &[u8; PAGE] {
    page.as_deref().unwrap_or(&ZEROS)
}

fn bytes_of_mut(page: &mut Page) -> &mut [u8; PAGE] {
    Rc::make_mut(page.get_or_insert_with(|| Rc::new(ZEROS)))
}

/// Splits a range of a file at the pages: the page's number, the offset in it, and the length.
fn pieces(offset: usize, length: usize) -> impl Iterator<Item = (usize, usize, usize)> {
    let end = offset + length;
    (offset / PAGE..end.div_ceil(PAGE)).filter(move |_| length > 0).map(move |number| {
        let start = offset.max(number * PAGE);
        (number, start % PAGE, end.min((number + 1) * PAGE) - start)
    })
}

impl Content {
    fn set_length(&mut self, length: usize) {
        self.pages.resize(length.div_ceil(PAGE), None);
        if length <= self.length
            && let Some(page @ Some(_)) = self.pages.get_mut(length / PAGE)
        {
            bytes_of_mut(page)[length % PAGE..].fill(0);
        }
        self.length = length;
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Length(length) => self.set_length(length),
            Change::Page(number, page) => {
                self.pages.get_mut(number).into_iter().for_each(|old| old.clone_from(&page));
            }
        }
    }
}

impl File {
    pub fn length(&self) -> usize {
        self.visible.length
    }

    pub fn read(&self, offset: usize, buffer: &mut [u8]) -> usize {
        let length = buffer.len().min(self.length().saturating_sub(offset));
        let mut done = 0;
        for (number, start, count) in pieces(offset, length) {
            let page = bytes_of(&self.visible.pages[number]);
            buffer[done..done + count].copy_from_slice(&page[start..start + count]);
            done += count;
        }
        done
    }

    pub fn set_length(&mut self, length: usize, sequence: u64) {
        self.visible.set_length(length);
        self.unsynced.push_back((sequence, Change::Length(length)));
    }

    pub fn write(&mut self, offset: usize, mut bytes: &[u8], sequence: u64) {
        if offset + bytes.len() > self.length() {
            self.set_length(offset + bytes.len(), sequence);
        }
        for (number, start, count) in pieces(offset, bytes.len()) {
            let (piece, rest) = bytes.split_at(count);
            bytes = rest;
            let page = &mut self.visible.pages[number];
            if page.is_some() || piece != &ZEROS[..count] {
                bytes_of_mut(page)[start..start + count].copy_from_slice(piece);
                self.unsynced.push_back((sequence, Change::Page(number, page.clone())));
            }
        }
    }

    /// Makes the changes up to this sequence number durable.
    pub fn sync(&mut self, upto: u64) {
        while let Some((_, change)) = self.unsynced.pop_front_if(|(sequence, _)| *sequence <= upto)
        {
            self.durable.apply(change);
        }
    }

    /// Keeps each unsynced sector and each change of the length with the given probability. If
    /// `tears`, only the first part of some sectors is kept.
    pub fn cut_power(&mut self, kept: f64, tears: bool, random: &mut StdRng) {
        for (_, change) in std::mem::take(&mut self.unsynced) {
            let Change::Page(number, new) = change else {
                if random.random_bool(kept) {
                    self.durable.apply(change);
                }
                continue;
            };
            let Some(page) = self.durable.pages.get_mut(number) else { continue };
            for start in (0..PAGE).step_by(SECTOR) {
                let is_torn = tears && random.random_ratio(1, 4);
                let end = start + if is_torn { random.random_range(1..SECTOR) } else { SECTOR };
                if random.random_bool(kept) {
                    bytes_of_mut(page)[start..end].copy_from_slice(&bytes_of(&new)[start..end]);
                }
            }
        }
        self.durable.set_length(self.durable.length);
        self.visible = self.durable.clone();
    }

    /// Flips a random bit in a page that was written. Returns its offset.
    pub fn damage(&mut self, random: &mut StdRng) -> Option<usize> {
        let pages = self.visible.pages.iter().enumerate();
        let written: Vec<usize> = pages.filter(|(_, page)| page.is_some()).map(|it| it.0).collect();
        let first = PAGE * written.get(random.random_range(0..written.len().max(1)))?;
        let offset = random.random_range(first..self.length().min(first + PAGE));
        let bit = 1 << random.random_range(0..8);
        for content in [&mut self.visible, &mut self.durable] {
            if offset < content.length {
                bytes_of_mut(&mut content.pages[offset / PAGE])[offset % PAGE] ^= bit;
            }
        }
        Some(offset)
    }
}
